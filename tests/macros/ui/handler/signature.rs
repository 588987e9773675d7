use outbox::{Context, Envelope, HandlerError, IntegrationEvent, State, handler, handlers};
use sea_orm::{DatabaseConnection, DatabaseTransaction};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct OrderPlaced {
    order_id: u32,
}

#[handler(consumer = "a")]
fn not_async(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async unsafe fn not_safe(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async extern "C" fn foreign(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn generic<T>(_: OrderPlaced, _: State<T>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn without_arguments() -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn event_by_reference(_: &OrderPlaced, _: &DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn event_by_unique_reference(_: &mut Envelope<OrderPlaced>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn transaction_without_an_event(_: &DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn event_behind(_: Context, _: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn transaction_first(_: &DatabaseTransaction, _: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn owned_transaction(_: OrderPlaced, _: DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn any_event(_: impl outbox::IntegrationEvent) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn borrowing_event(_: Changed<'_>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn two_transactions(_: OrderPlaced, _: &DatabaseTransaction, _: &DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn unique_transaction(_: OrderPlaced, _: &mut DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn static_transaction(_: OrderPlaced, _: &'static DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn connection(_: OrderPlaced, _: &DatabaseConnection) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn borrowed_context(_: OrderPlaced, _: &Context, _: &State<u8>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn conditional_argument(_: OrderPlaced, #[cfg(any())] _: Context) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn without_result(_: OrderPlaced) {}

#[handler(consumer = "a")]
async fn with_unit(_: OrderPlaced) -> () {}

struct Shipping;

impl Shipping {
    #[handler(consumer = "a")]
    async fn method(&self, _: OrderPlaced) -> Result<(), HandlerError> {
        Ok(())
    }
}

trait Handles {
    #[handler(consumer = "a")]
    async fn declared(_: OrderPlaced) -> Result<(), HandlerError>;
}

#[handler(consumer = "a")]
struct NotAFunction;

// All mistakes are reported at once.
#[handler(max_attempts = 0, consumer = "a b")]
unsafe fn many(_: &OrderPlaced, _: &DatabaseTransaction, _: &DatabaseTransaction) {}

// None of the mistakes above makes these wrong as well.
fn main() {
    let _ = handlers![not_async];
    let _ = handlers![event_by_reference];
    let _ = handlers![event_behind];
    let _ = handlers![transaction_first];
    let _ = handlers![owned_transaction];
    let _ = handlers![two_transactions];
    let _ = handlers![connection];
    let _ = handlers![without_result];
}

#[handler(consumer = "a")]
async fn takes_a_connection_of_sqlx(_: OrderPlaced, _: &sea_orm::sqlx::PgConnection) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn takes_a_transaction_of_sqlx(_: OrderPlaced, _: sea_orm::sqlx::Transaction<'_, sea_orm::sqlx::Postgres>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn takes_a_pool_of_sqlx(_: OrderPlaced, _: sea_orm::sqlx::PgPool) -> Result<(), HandlerError> {
    Ok(())
}
