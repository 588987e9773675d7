//! The engine takes a snapshot, stops, and loses its slot. Only `tests/debezium/run` starts it.

use outbox_tests::{Database, Postgres, TestDatabase, WorkDir, eventually};
use sea_orm::ConnectionTrait;

use super::{
    DEADLINE,
    engine::{Engine, documented_settings},
};
use crate::{relay::debezium::cleaning_job, support::shop::Shop};

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_slot_loses_no_event_and_keeps_the_order() {
    let Ok(jars) = std::env::var("OUTBOX_TEST_DEBEZIUM_JARS") else {
        return;
    };
    let server = Postgres::start().await;
    let shop =
        Shop::open(TestDatabase::on(Database::Postgres, server.create_database().await).await)
            .await;
    let execute = async |sql: &str| shop.db.connection.execute_unprepared(sql).await;
    let folder = WorkDir::new("offsets");
    let offsets = folder.path().join("offsets");
    let settings = format!(
        "{}offset.storage=org.apache.kafka.connect.storage.FileOffsetBackingStore\noffset.storage.file.filename={}",
        documented_settings()[0],
        offsets.display()
    );
    let engine = Engine::start(&jars, &shop.db, "outbox", &settings).await;
    shop.order(1).await;
    engine.records(1).await;
    engine.releases_the_log().await;
    Engine::await_offsets(&offsets).await;
    drop(engine);

    // The table has the last order before the others, as after a vacuum.
    for number in 2..=4 {
        shop.order(number).await;
    }
    let age = "UPDATE outbox_event SET occurred_at = now() - interval '2 days' WHERE seq";
    execute(&format!(
        "{age} = (SELECT MAX(seq) FROM outbox_event); {age} < (SELECT MAX(seq) FROM outbox_event)"
    ))
    .await
    .unwrap();
    eventually("the end of the slot", DEADLINE, async || {
        execute("SELECT pg_drop_replication_slot('outbox')").await
    })
    .await;
    execute(cleaning_job()).await.unwrap();

    let engine = Engine::start(&jars, &shop.db, "outbox", &settings).await;
    for (record, number) in engine.records(4).await.iter().zip(1..) {
        assert!(
            record.to_text().contains(&format!("\"number\":{number}")),
            "{}",
            record.to_text()
        );
    }
    eventually("the job deletes the published rows", DEADLINE, async || {
        execute(cleaning_job()).await.unwrap();
        shop.count("outbox_event").await == 0
    })
    .await;
}
