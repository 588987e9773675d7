use outbox::{HandlerError, InboxRow, IntegrationEvent, handler, handlers};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.asked", reply = Answered)]
struct Asked {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.answered")]
struct Answered {}

#[handler(consumer = "a")]
async fn has_two_transactions(_: Answered, _: InboxRow, _: &DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "a")]
async fn replies_outside_its_transaction(_: Asked, _: InboxRow) -> Result<Answered, HandlerError> {
    Ok(Answered {})
}

fn main() {
    let _ = handlers![has_two_transactions];
    let _ = handlers![replies_outside_its_transaction];
}
