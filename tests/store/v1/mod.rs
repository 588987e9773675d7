//! Every build reads the rows that version 0.1.0 has written. Never change the dumps in this folder.
//!
//! `runtime/formats.rs` has the messages of that version in NATS. Each order of the dumps is in another state:
//!
//! | order | state |
//! |---|---|
//! | 1 | handled, with a second copy in the outbox |
//! | 2, 3 | a dead letter; retrying in its consumer |
//! | 4, 5 | in the queue, behind order 3 of its key; in the queue, unread |
//! | 6, 7 | a dead event; retrying in the relay |
//! | 8, 9 | delayed by an hour; the same with the name `reminder` |
//! | 10 | waiting in the outbox |

use std::time::{Duration, UNIX_EPOCH};

use outbox::{
    Bus, Envelope, HandlerError, SeaOrm,
    admin::{MessageFilter, MessageState},
    handler, handlers,
    store::{Clock, ManualClock},
};
use outbox_tests::{Database, Operate, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction};

use super::support::{number, run};
use crate::support::shop::{DEADLINE, OrderPlaced, numbers};

/// The time of the dumps, since 1970.
const WRITTEN_AT: Duration = Duration::from_secs(1_798_632_000);

#[handler(consumer = "shipping")]
async fn ship(order: Envelope<OrderPlaced>, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    assert_eq!(order.headers.get("tenant"), Some("Zoë"));
    tx.execute_unprepared(&format!(
        "INSERT INTO effects VALUES ({})",
        order.payload.number
    ))
    .await?;
    Ok(())
}

async fn load(db: &TestDatabase) {
    let name = match db.kind {
        Database::Postgres => "postgres",
        Database::MariaDb | Database::MySql => "mysql",
        Database::Sqlite => "sqlite",
    };
    for folder in ["../outbox-seaorm/sql/v1", "store/v1"] {
        let script = std::fs::read_to_string(format!(
            "{}/{folder}/{name}.sql",
            env!("CARGO_MANIFEST_DIR")
        ))
        .unwrap();
        for statement in script.split_terminator(";\n") {
            run(&db.connection, statement).await;
        }
    }
    run(
        &db.connection,
        "CREATE TABLE effects (number BIGINT NOT NULL)",
    )
    .await;
}

on_every_database! {
    async fn the_rows_of_version_1_are_read(db: TestDatabase) {
        load(&db).await;
        let clock = ManualClock::new(UNIX_EPOCH + WRITTEN_AT);
        let bus = Bus::new("shop", SeaOrm::builder(db.connection.clone()).clock(Clock::Manual(clock.clone())).build().unwrap());
        bus.migrate().await.unwrap();
        let (admin, all) = (bus.admin(), MessageFilter::default());
        assert!(admin.processes().await.unwrap().iter().any(|process| process.consumer("shipping").is_some()));
        for (state, expected) in [(MessageState::Retrying, vec![1, 1]), (MessageState::Scheduled, vec![0, 0]), (MessageState::Blocked, vec![0])] {
            let attempts: Vec<_> = admin.messages(state, &all).await.unwrap().iter().map(|message| message.attempts).collect();
            assert_eq!(attempts, expected, "{state}");
        }
        let reasons: Vec<_> = admin.dead_letters(&all).await.unwrap().into_iter().map(|letter| letter.reason).collect();
        assert_eq!(reasons, ["not-published", "rejected"]);
        let tx = bus.begin().await.unwrap();
        assert!(bus.cancel(&tx, "reminder").await.unwrap().is_cancelled());
        tx.commit().await.unwrap();

        for expected in [&[5, 10][..], &[2, 3, 4, 5, 6, 7, 8, 10]] {
            let running = bus.runtime().consumer(handlers![ship].ordered()).start().await.unwrap();
            eventually("the effects", DEADLINE, async || {
                let effects = numbers(&db.connection, "SELECT number FROM effects ORDER BY number").await;
                if effects == expected { Ok(()) } else { Err(format!("{effects:?}")) }
            })
            .await;
            running.stop().await.unwrap();
            admin.replay(all.clone()).await.unwrap();
            clock.advance(Duration::from_hours(2));
        }
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM outbox_held").await, 0);
    }
}
