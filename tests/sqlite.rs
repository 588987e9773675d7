//! The main path on SQLite, with the default settings. `cargo test` runs these tests, and needs only Rust.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::{
    io::{self, Write as _},
    time::Duration,
};

use outbox::{
    Bus, HandlerError, IntegrationEvent, PublishOptions, Running, State, admin::MessageFilter,
    handler, handlers,
};
use sea_orm::{
    ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend, Statement,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

#[path = "harness/eventually.rs"]
#[allow(unreachable_pub, clippy::panic, reason = "it belongs to the harness")]
mod eventually;

const DEADLINE: Duration = Duration::from_secs(90);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct OrderPlaced {
    number: i64,
}

/// The order that the handler rejects, after it has written the shipment.
#[derive(Clone)]
struct Rejected(Option<i64>);

#[handler(consumer = "shipping")]
async fn ship(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    rejected: State<Rejected>,
) -> Result<(), HandlerError> {
    let sql = "INSERT INTO shipments VALUES (?)";
    tx.execute_raw(Statement::from_sql_and_values(
        DbBackend::Sqlite,
        sql,
        [order.number.into()],
    ))
    .await?;
    match *rejected {
        Rejected(Some(number)) if number == order.number => Err(HandlerError::reject("no carrier")),
        _ => Ok(()),
    }
}

struct Shop {
    db: DatabaseConnection,
    bus: Bus,
    _folder: TempDir,
}

impl Shop {
    async fn open() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("sqlite://{}/shop.db?mode=rwc", folder.path().display());
        let db = Database::connect(url).await.unwrap();
        db.execute_unprepared("CREATE TABLE shipments (number INTEGER)")
            .await
            .unwrap();
        let bus = Bus::new("shop", db.clone());
        bus.migrate().await.unwrap();
        Self {
            db,
            bus,
            _folder: folder,
        }
    }

    async fn start(&self, rejected: Option<i64>) -> Running {
        let runtime = self.bus.runtime().state(Rejected(rejected));
        runtime.consumer(handlers![ship]).start().await.unwrap()
    }

    /// Waits until no message is left, and returns the shipped orders.
    async fn shipped(&self) -> Vec<i64> {
        let left = "SELECT 1 FROM outbox_event UNION ALL SELECT 1 FROM outbox_queue_claim \
                    UNION ALL SELECT 1 FROM outbox_queue WHERE delivered_seq < last_seq";
        eventually::eventually("no message is left", DEADLINE, async || {
            self.numbers(left).await.is_empty()
        })
        .await;
        self.numbers("SELECT number FROM shipments ORDER BY number")
            .await
    }

    async fn numbers(&self, sql: &str) -> Vec<i64> {
        let rows = self
            .db
            .query_all_raw(Statement::from_string(DbBackend::Sqlite, sql));
        rows.await
            .unwrap()
            .iter()
            .map(|row| row.try_get_by_index(0).unwrap())
            .collect()
    }
}

#[tokio::test]
async fn only_committed_events_are_handled() {
    // Not `eprintln!`, whose output a test that passes does not show.
    let left_out = "\nLeft out of this file: all servers, faults and crashes. `tests/run` adds PostgreSQL and NATS.\n\n";
    io::stderr().write_all(left_out.as_bytes()).unwrap();

    let shop = Shop::open().await;
    for number in 1..=3 {
        let tx = shop.bus.begin().await.unwrap();
        shop.bus
            .publish(&tx, &OrderPlaced { number })
            .await
            .unwrap();
        match number {
            2 => tx.rollback().await.unwrap(),
            _ => tx.commit().await.unwrap(),
        }
    }
    let running = shop.start(None).await;
    assert_eq!(shop.shipped().await, [1, 3]);
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_duplicate_has_no_effect_after_a_restart() {
    let shop = Shop::open().await;
    let mut options = PublishOptions::new();
    for _ in 0..2 {
        let running = shop.start(None).await;
        let tx = shop.bus.begin().await.unwrap();
        let id = shop
            .bus
            .publish_with(&tx, &OrderPlaced { number: 1 }, options)
            .await;
        options = PublishOptions::new().id(id.unwrap());
        tx.commit().await.unwrap();
        assert_eq!(shop.shipped().await, [1]);
        running.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_dead_letter_has_no_effect_until_it_is_replayed() {
    let shop = Shop::open().await;
    let running = shop.start(Some(1)).await;
    let tx = shop.bus.begin().await.unwrap();
    let orders = [1, 2].map(|number| OrderPlaced { number });
    shop.bus.publish_all(&tx, &orders).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(shop.shipped().await, [2]);
    running.stop().await.unwrap();

    let letters = shop.bus.admin();
    let dead = letters
        .dead_letters(&MessageFilter::default())
        .await
        .unwrap();
    assert_eq!(dead.len(), 1);
    let replay = outbox::admin::Action::Replay(dead[0].id.into());
    assert_eq!(
        letters.run(replay, "ann", "").await.unwrap().changed.len(),
        1
    );
    let running = shop.start(None).await;
    eventually::eventually("the replay", DEADLINE, async || {
        shop.shipped().await == [1, 2]
    })
    .await;
    running.stop().await.unwrap();
}
