use outbox::{Bytes, HandlerError, IntegrationEvent, Json, handler, handlers};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct OrderPlaced;

#[handler(consumer = "a", subject = "shop.>.placed")]
async fn with_an_early_wildcard(_: Bytes) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a", subject = "shop.order*")]
async fn with_a_part_of_a_token(_: Bytes) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a", subject = "shop.{tenant}.placed")]
async fn with_a_field(_: Bytes) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a", subject = "shop.>", id = "number")]
async fn with_a_literal_id(_: Bytes) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn without_a_subject(_: Json<u64>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a", id = |message| message.id)]
async fn with_the_id_of_an_event(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {
    let _ = handlers![with_a_field];
    let _ = handlers![without_a_subject];
    let _ = handlers![with_the_id_of_an_event];
}
