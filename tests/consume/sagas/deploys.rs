//! Sagas across builds: new fields, rollbacks, the upgrade that adds the table, and pruning.

use std::time::Duration;

use outbox::{
    Bus, HandlerError, SeaOrm,
    admin::SagaRef,
    handler, handlers,
    saga::{Saga, SagaState},
};
use outbox_tests::{TestDatabase, chain, eventually, on_every_database, run_scripts};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use serde::{Deserialize, Serialize};

use super::tally::{
    Change, Changed, Desk, Opened, Tally, await_sum, changed, opened, publish, tallies, tally,
};
use crate::support::shop::{DEADLINE, numbers};

/// The state of a later build. It has gained a field, and has lost two.
#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "tally")]
struct Later {
    sum: i64,
    #[serde(default)]
    changes: u128,
}

#[handler(consumer = "tallies")]
async fn count_change(_: Changed, mut tally: Saga<Later>) -> Result<(), HandlerError> {
    tally.changes += u128::from(u64::MAX);
    Ok(())
}

#[handler(consumer = "older")]
async fn record(_: Opened, tx: &DatabaseTransaction) -> Result<(), DbErr> {
    tx.execute_unprepared("INSERT INTO effects (number) VALUES (1)")
        .await
        .map(drop)
}

/// A state with the field `refunded` in each part, which `EarlierParts` lacks.
#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "tally")]
struct Parts {
    #[serde(default)]
    parts: Vec<serde_json::Value>,
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "tally")]
struct EarlierParts {
    parts: Vec<EarlierPart>,
}

#[derive(Serialize, Deserialize)]
struct EarlierPart {
    count: i64,
}

#[handler(consumer = "tallies")]
async fn refund(_: Changed, mut tally: Saga<Parts>) -> Result<(), HandlerError> {
    let part = |count| serde_json::json!({"count": count, "refunded": count});
    tally.parts = vec![part(1), part(2), part(3)];
    Ok(())
}

#[handler(consumer = "tallies")]
async fn remove_or_count(_: Changed, mut tally: Saga<EarlierParts>) -> Result<(), HandlerError> {
    match tally.parts.len() {
        3 => tally.parts = tally.parts.split_off(1),
        _ => tally.parts[0].count += 10,
    }
    Ok(())
}

async fn stored(desk: &Desk) -> String {
    let admin = desk.test.bus().admin();
    let state = admin.saga_state(&SagaRef::new("tally", "a"), "ann").await;
    String::from_utf8(state.unwrap().unwrap().to_vec()).unwrap()
}

on_every_database! {
    async fn a_state_gains_fields_and_a_rollback_keeps_them(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies()]).await;
        desk.send(&opened("a")).await;
        let add = changed("a", Change::Add(1));
        let desk = desk.deploy([handlers![count_change]]).await;
        desk.send(&add).await;
        desk.send(&add).await;
        let desk = desk.deploy([tallies()]).await;
        desk.send(&add).await;
        let expected = r#"{"changes":36893488147419103230,"note":"a secret","reminders":[],"sum":1}"#;
        assert_eq!(stored(&desk).await, expected);
        desk.stop().await;
    }

    async fn a_rollback_keeps_the_unknown_fields_inside_a_field(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies()]).await;
        desk.send(&opened("a")).await;
        let change = changed("a", Change::Add(1));
        let desk = desk.deploy([handlers![refund]]).await;
        desk.send(&change).await;
        let desk = desk.deploy([handlers![remove_or_count]]).await;
        desk.send(&change).await;
        desk.send(&change).await;
        let state = stored(&desk).await;
        assert!(state.contains(r#""parts":[{"count":12,"refunded":2},{"count":3,"refunded":3}]"#), "{state}");
        desk.stop().await;
    }

    async fn an_ended_saga_is_pruned_after_the_retention_and_its_key_starts_anew(db: TestDatabase) {
        let mut desk = Desk::open(&db, [tallies()]).await;
        for key in ["open", "old", "recent"] {
            desk.send(&opened(key)).await;
        }
        for (key, days) in [("old", 2), ("recent", 6)] {
            desk.send(&changed(key, Change::Close)).await;
            let test = desk.stop().await;
            test.clock().advance(Duration::from_hours(days * 24));
            desk = Desk::start(test, [tallies()]).await;
        }
        let bus = desk.test.bus();
        eventually("the pruning", DEADLINE, async || tally(bus, "old").await.is_none()).await;
        assert!(tally(bus, "open").await.is_some() && tally(bus, "recent").await.is_some());
        for key in ["old", "recent"] {
            desk.send(&opened(key)).await;
        }
        let is_ended = async |key| bus.saga::<Tally>(key).await.unwrap().unwrap().is_ended;
        assert!(!is_ended("old").await && is_ended("recent").await);
        desk.stop().await;
    }

    async fn the_table_is_added_beside_a_running_build_without_the_feature(db: TestDatabase) {
        add_the_table(&db, async |bus| bus.migrate().await.unwrap()).await;
    }

    async fn an_interrupted_upgrade_of_an_early_table_is_reported_and_completed(db: TestDatabase) {
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        db.connection.execute_unprepared("ALTER TABLE outbox_saga DROP COLUMN subject").await.unwrap();
        let refused = chain(&bus.runtime().consumer(tallies()).start().await.unwrap_err());
        assert!(refused.contains("call `bus.migrate()`"), "{refused}");
        bus.migrate().await.unwrap();
        bus.check_schema().await.unwrap();
    }

    async fn the_script_adds_the_table(db: TestDatabase) {
        add_the_table(&db, async |_| run_scripts(&db, &["sagas", "v3/sagas"]).await).await;
    }
}

async fn add_the_table(db: &TestDatabase, upgrade: impl AsyncFnOnce(&Bus)) {
    db.connection
        .execute_unprepared("CREATE TABLE effects (number BIGINT NOT NULL)")
        .await
        .unwrap();
    let older = Bus::new(
        "shop",
        SeaOrm::builder(db.connect(2).await)
            .without_sagas()
            .build()
            .unwrap(),
    );
    older.migrate().await.unwrap();
    let running = older
        .runtime()
        .consumer(handlers![record])
        .start()
        .await
        .unwrap();
    publish(&older, &opened("a")).await;

    let newer = Bus::new("shop", db.connection.clone());
    let refused = chain(
        &newer
            .runtime()
            .consumer(tallies())
            .start()
            .await
            .unwrap_err(),
    );
    assert!(
        refused.contains("outbox_saga") && refused.contains("bus.migrate()"),
        "{refused}"
    );
    upgrade(&newer).await;
    let with_sagas = newer
        .runtime()
        .consumer(handlers![record])
        .consumer(tallies())
        .start()
        .await
        .unwrap();
    publish(&older, &changed("a", Change::Add(1))).await;
    await_sum(&newer, "a", 1).await;
    with_sagas.stop().await.unwrap();

    older.check_schema().await.unwrap();
    publish(&older, &opened("b")).await;
    eventually("the older build's effects", DEADLINE, async || {
        numbers(&db.connection, "SELECT number FROM effects")
            .await
            .len()
            == 2
    })
    .await;
    running.stop().await.unwrap();
}
