//! A whole stack of layers: tower's own, the inbox, and two from async functions.
//!
//! ```text
//! cargo run --example layers
//! ```
//!
//! Needs only Rust. The database is SQLite in memory.

#![allow(unreachable_pub, reason = "SeaORM's entities are public")]

use std::time::Duration;

use outbox::{
    BoxError, Bus, Context, HandlerError, InboxLayer, IntegrationEvent, PublishOptions, handler,
    handlers,
    middleware::{self, Delivery, DeliveryOutcome, HandledDelivery, Next, TransactionalDelivery},
};
use sea_orm::{
    ActiveValue::Set, Database, DatabaseTransaction, PaginatorTrait, entity::prelude::*,
};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::sleep};
use tower::{ServiceBuilder, timeout::TimeoutLayer};

mod audit {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, DeriveEntityModel)]
    #[sea_orm(table_name = "audit")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub message_id: Uuid,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct OrderPlaced {
    item: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.cancelled")]
struct OrderCancelled {
    item: String,
}

#[handler(consumer = "shipping")]
async fn ship(
    event: OrderPlaced,
    _tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    println!("      handler: ships the {}", event.item);
    if event.item == "piano" && cx.attempt() == 1 {
        sleep(Duration::from_secs(60)).await;
    }
    Ok(())
}

#[handler(consumer = "shipping")]
async fn cancel(event: OrderCancelled) -> Result<(), HandlerError> {
    println!("      handler: cancels the {}", event.item);
    Ok(())
}

/// Around the inbox: sees each delivery, and each failure as an `Err`.
async fn log(delivery: Delivery, next: Next) -> Result<DeliveryOutcome, BoxError> {
    println!("   log: attempt {}", delivery.attempt());
    let result = next.run(delivery).await;
    match &result {
        Ok(outcome) => println!("   log: {:?}", outcome.messages()),
        Err(error) => println!("   log: rolled back: {error}"),
    }
    result
}

/// Inside the inbox: sees only new messages. Its row commits with the handler's work.
async fn audit(
    delivery: TransactionalDelivery,
    next: Next<TransactionalDelivery>,
) -> Result<HandledDelivery, BoxError> {
    let handled = next.run(delivery).await?;
    let cx = handled.context();
    let row = audit::ActiveModel {
        message_id: Set(cx.message_id()),
        ..Default::default()
    };
    // The handler's transaction. For `cancel`, which has none, it begins now.
    row.insert(cx.begin().await?).await?;
    println!("      audit: writes a row");
    Ok(handled)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let db = Database::connect("sqlite::memory:").await?;
    let tables = db.get_schema_builder();
    tables.register(audit::Entity).apply(&db).await?;
    let bus = Bus::new("shop", db.clone());
    bus.migrate().await?;

    // Only `ship` has the time-out. Without `InboxLayer`, the stack does not compile.
    let timeout = TimeoutLayer::new(Duration::from_millis(200));
    let shipping = handlers![ship.layer(timeout), cancel].stack(|router| {
        ServiceBuilder::new()
            .concurrency_limit(8)
            .layer(InboxLayer::new(&bus))
            .layer(middleware::from_fn(audit))
            .service(router)
    });

    // These layers wrap all consumers. The first one tells `main` of each success.
    let (success, mut successes) = mpsc::unbounded_channel();
    let layers = ServiceBuilder::new()
        .map_response(move |outcome| {
            let _ = success.send(());
            outcome
        })
        .layer(middleware::from_fn(log));
    let running = bus
        .runtime()
        .consumer(shipping)
        .layer(layers)
        .start()
        .await?;

    println!("1. A kettle is shipped.");
    let (id, kettle) = (
        Uuid::now_v7(),
        OrderPlaced {
            item: "kettle".into(),
        },
    );
    publish(&bus, id, &kettle).await?;
    successes.recv().await;

    println!("\n2. The same message arrives again. The inbox drops it.");
    publish(&bus, id, &kettle).await?;
    successes.recv().await;

    println!("\n3. A piano takes too long. The time-out rolls back, and the message is retried.");
    let item = "piano".to_owned();
    publish(&bus, Uuid::now_v7(), &OrderPlaced { item }).await?;
    successes.recv().await;

    println!("\n4. The kettle is cancelled, by a handler without a transaction.");
    publish(&bus, Uuid::now_v7(), &OrderCancelled { item: kettle.item }).await?;
    successes.recv().await;

    running.stop().await?;
    let rows = audit::Entity::find().count(&db).await?;
    println!("\nThe audit has {rows} rows: one per message.");
    Ok(())
}

async fn publish(bus: &Bus, id: Uuid, event: &impl IntegrationEvent) -> Result<(), BoxError> {
    let tx = bus.begin().await?;
    bus.publish_with(&tx, event, PublishOptions::new().id(id))
        .await?;
    Ok(tx.commit().await?)
}
