//! Moves events from a hand-made outbox table into the outbox. `docs/start/existing-service.md` describes all steps.
//!
//! ```text
//! cargo run --example own-table
//! ```

use outbox::{BoxError, Bus, IntegrationEvent, PublishOptions};
use sea_orm::{
    ConnectionTrait, Database, DatabaseConnection, Statement,
    sea_query::{Expr, ExprTrait, Query},
};
use serde::{Deserialize, Serialize};

/// The old table has the payload of this event as JSON.
#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = order_id)]
pub struct OrderPlaced {
    /// The order.
    pub order_id: u64,
}

/// Publishes the oldest rows of the table `outbox`, and deletes them in the same transaction. Returns how many they were.
pub async fn move_rows(db: &DatabaseConnection, bus: &Bus) -> Result<usize, BoxError> {
    let backend = db.get_database_backend();
    let tx = bus.begin().await?;
    let sql = "SELECT position, event_id, payload FROM outbox WHERE published_at IS NULL ORDER BY position LIMIT 100";
    let rows = tx
        .query_all_raw(Statement::from_string(backend, sql))
        .await?;
    for row in &rows {
        let position: i64 = row.try_get("", "position")?;
        let id: String = row.try_get("", "event_id")?;
        let payload: String = row.try_get("", "payload")?;
        // Another process may have moved the row.
        let delete = Query::delete()
            .from_table("outbox")
            .and_where(Expr::col("position").eq(position))
            .to_owned();
        if tx.execute(&delete).await?.rows_affected() == 1 {
            let event: OrderPlaced = serde_json::from_str(&payload)?;
            // The old loop may have published the event already.
            let same_id = PublishOptions::new().id(id.parse()?);
            bus.publish_with(&tx, &event, same_id).await?;
        }
    }
    tx.commit().await?;
    Ok(rows.len())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let db = Database::connect("sqlite::memory:").await?;
    db.execute_unprepared(
        "CREATE TABLE outbox (position INTEGER PRIMARY KEY, event_id TEXT, payload TEXT, published_at TEXT)",
    )
    .await?;
    db.execute_unprepared(
        "INSERT INTO outbox VALUES (1, '01a2539e-1b9b-719f-b4ee-1e406ea84ca8', '{\"order_id\":7}', NULL)",
    )
    .await?;
    let bus = Bus::new("shop", db.clone());
    bus.migrate().await?;
    while move_rows(&db, &bus).await? > 0 {}
    println!(
        "{} event waits in the outbox",
        bus.admin().backlog().await?.pending
    );
    Ok(())
}
