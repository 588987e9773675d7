use std::rc::Rc;

use outbox::{Context, Envelope, HandlerError, IntegrationEvent, handler};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct OrderPlaced {
    order_id: u32,
}

#[handler(consumer = "a")]
async fn takes_no_event(_: String) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn takes_no_event_in_an_envelope(_: Envelope<String>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn takes_no_events(_: Vec<String>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn takes_a_number(_: OrderPlaced, _: u32) -> Result<(), HandlerError> {
    Ok(())
}

struct Settings;

#[handler(consumer = "a")]
async fn takes_state_without_its_name(_: OrderPlaced, _: Settings) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn borrows_state(_: OrderPlaced, _: &Settings) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn borrows_the_transaction_of_the_bus(_: OrderPlaced, _: &outbox::Transaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn returns_a_value(_: OrderPlaced) -> Result<u8, HandlerError> {
    Ok(1)
}

#[handler(consumer = "a")]
async fn returns_an_option(_: OrderPlaced) -> Option<()> {
    None
}

#[handler(consumer = "a")]
async fn returns_no_error(_: OrderPlaced) -> Result<(), u8> {
    Err(1)
}

#[handler(consumer = "a")]
async fn ships(event: OrderPlaced) -> Result<(), HandlerError> {
    let id: String = event.order_id;
    drop(id);
}

#[handler(consumer = "a")]
async fn publishes_without_its_transaction(event: OrderPlaced, cx: Context) -> Result<(), HandlerError> {
    cx.publish(&event).await?;
    Ok(())
}

async fn step() {}

#[handler(consumer = "a")]
async fn keeps_an_rc(event: OrderPlaced) -> Result<(), HandlerError> {
    let id = Rc::new(event.order_id);
    step().await;
    drop(id);
    Ok(())
}

struct AsyncPgConnection;

#[handler(consumer = "a")]
async fn takes_a_connection_of_diesel(_: OrderPlaced, _: &mut AsyncPgConnection) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {}
