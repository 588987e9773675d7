//! A handler with an effect outside the database.

use outbox::{Consumer, Context, HandlerError, State, handler, handlers};
use sea_orm::{ActiveModelTrait, NotSet, Set};

use super::{client::Provider, receipt};
use crate::events::{PaymentDeclined, PaymentDue, PaymentSucceeded};

pub fn consumer() -> Consumer {
    handlers![charge_card]
}

#[handler(consumer = "charges")]
pub async fn charge_card(
    event: PaymentDue,
    provider: State<Provider>,
    cx: Context,
) -> Result<(), HandlerError> {
    // A charge does not roll back. The key is the same for each delivery of the message, so the card is charged once.
    // No transaction is open during the call.
    let charge = provider.charge(&cx.idempotency_key(), &event).await?;

    // This transaction commits with the inbox row, so the result is recorded once.
    let tx = cx.begin().await?;
    let order_id = event.order_id;
    if charge.approved {
        let receipt = receipt::ActiveModel {
            id: NotSet,
            order_id: Set(order_id),
            charge_id: Set(charge.id),
        };
        receipt.insert(tx).await?;
        cx.publish(tx, &PaymentSucceeded { order_id }).await?;
    } else {
        cx.publish(tx, &PaymentDeclined { order_id }).await?;
    }
    Ok(())
}
