use outbox::{BatchContext, Context, HandlerError, IntegrationEvent, handler};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.changed")]
struct StockChanged {
    product: u32,
    version: u64,
}

#[handler(consumer = "a")]
async fn has_one_key_for_a_batch(events: Vec<StockChanged>, cx: BatchContext) -> Result<(), HandlerError> {
    for event in events {
        println!("{} {}", event.product, cx.idempotency_key());
        println!("{:?}", cx.headers().get("tenant"));
    }
    Ok(())
}

#[handler(consumer = "a")]
async fn names_no_kind(event: StockChanged, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
    cx.is_next(tx, event.product, event.version).await?;
    Ok(())
}

fn main() {}
