//! A service with sqlx and without SeaORM. Its first attempt to ship an order fails, and leaves no shipment behind.
//!
//! ```text
//! cargo run --example with-sqlx
//! ```
//!
//! Needs only Rust: the orders and the events are in a SQLite file.

use std::time::Duration;

use outbox::{BoxError, Bus, Context, HandlerError, IntegrationEvent, handler, handlers};
use serde::{Deserialize, Serialize};
use sqlx::{Sqlite, SqlitePool, Transaction, sqlite::SqliteConnectOptions};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = order_id)]
struct OrderPlaced {
    order_id: i64,
}

/// Writes an order and its event in one transaction.
async fn place_order(bus: &Bus) -> sqlx::Result<()> {
    let mut tx = bus.begin_sqlx::<Sqlite>().await?;
    let order_id = sqlx::query_scalar("INSERT INTO orders DEFAULT VALUES RETURNING id")
        .fetch_one(&mut **tx)
        .await?;
    bus.publish(&mut tx, &OrderPlaced { order_id }).await?;
    tx.commit().await?;
    println!("order {order_id} is placed");
    Ok(())
}

/// Ships an order. The shipment commits with the record that this message is handled.
#[handler(consumer = "shipping")]
async fn ship_order(
    event: OrderPlaced,
    tx: &mut Transaction<'_, Sqlite>,
    cx: Context,
) -> Result<(), HandlerError> {
    sqlx::query("INSERT INTO shipments (order_id) VALUES (?)")
        .bind(event.order_id)
        .execute(&mut **tx)
        .await?;
    if cx.attempt() == 1 {
        println!("attempt 1 fails after its INSERT, and is rolled back");
        return Err(HandlerError::retry("the printer has no labels"));
    }
    println!("attempt {} ships order {}", cx.attempt(), event.order_id);
    Ok(())
}

async fn count_shipments(pool: &SqlitePool) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT COUNT(*) FROM shipments")
        .fetch_one(pool)
        .await
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let folder = tempfile::tempdir()?;
    let file = SqliteConnectOptions::new().filename(folder.path().join("shop.db"));
    let pool = SqlitePool::connect_with(file.create_if_missing(true)).await?;
    let tables = "CREATE TABLE orders (id INTEGER PRIMARY KEY); CREATE TABLE shipments (order_id INTEGER NOT NULL)";
    sqlx::raw_sql(tables).execute(&pool).await?;

    let bus = Bus::new("shop", pool.clone());
    bus.migrate().await?;
    let running = bus
        .runtime()
        .consumer(handlers![ship_order])
        .start()
        .await?;

    place_order(&bus).await?;
    while count_shipments(&pool).await? == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    running.stop().await?;
    println!("shipments: {}", count_shipments(&pool).await?);
    Ok(())
}
