//! A service moves from a hand-made outbox table to outbox, without losing or repeating an event.

use outbox::{Bus, HandlerError, PublishOptions, handler, handlers, testing::Test};
use outbox_tests::{Database, TestDatabase};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use uuid::Uuid;

use crate::support::shop::numbers;
use example::{OrderPlaced, move_rows};

#[path = "../../examples/own_table.rs"]
#[allow(dead_code, reason = "`main` is for people")]
mod example;

#[handler(consumer = "shipping")]
async fn ship(event: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let insert = format!("INSERT INTO effects (number) VALUES ({})", event.order_id);
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

/// The old loop has published some rows without marking them, and old processes still write rows while new ones publish.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_moves_from_its_own_table() {
    let db: TestDatabase = Database::Sqlite.fresh().await;
    for sql in [
        "CREATE TABLE effects (number BIGINT NOT NULL)",
        "CREATE TABLE outbox (position INTEGER PRIMARY KEY, event_id TEXT, payload TEXT, published_at TEXT)",
    ] {
        db.connection.execute_unprepared(sql).await.unwrap();
    }
    let test = Test::new(db.connection.clone()).await.unwrap();
    let bus = test.bus();
    let running = bus
        .runtime()
        .consumer(handlers![ship])
        .start()
        .await
        .unwrap();
    let publish = async |bus: &Bus, order_id, id| {
        let tx = bus.begin().await.unwrap();
        let options = PublishOptions::new().id(id);
        bus.publish_with(&tx, &OrderPlaced { order_id }, options)
            .await
            .unwrap();
        tx.commit().await.unwrap();
    };
    for order_id in 0..250_u64 {
        let id = Uuid::now_v7();
        // Sent by the old loop, which was killed before it could mark the row.
        if order_id < 10 {
            publish(bus, order_id, id).await;
        }
        let row = format!(
            "INSERT INTO outbox (event_id, payload) VALUES ('{id}', '{{\"order_id\":{order_id}}}')"
        );
        db.connection.execute_unprepared(&row).await.unwrap();
        if order_id % 60 == 59 {
            move_rows(&db.connection, bus).await.unwrap();
            publish(bus, 1000 + order_id, Uuid::now_v7()).await;
        }
    }
    while move_rows(&db.connection, bus).await.unwrap() > 0 {}
    test.settle().await.unwrap();
    let effects = numbers(&db.connection, "SELECT number FROM effects ORDER BY number").await;
    let expected: Vec<i64> = (0..250).chain([1059, 1119, 1179, 1239]).collect();
    assert_eq!(effects, expected);
    // The last step.
    db.connection
        .execute_unprepared("DROP TABLE outbox")
        .await
        .unwrap();
    publish(bus, 2000, Uuid::now_v7()).await;
    test.settle().await.unwrap();
    let last = numbers(&db.connection, "SELECT MAX(number) AS number FROM effects").await;
    assert_eq!(last, [2000]);
    running.stop().await.unwrap();
}
