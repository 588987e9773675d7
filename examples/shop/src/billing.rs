//! Billing: a consumer with an effect outside the database.

use std::time::Duration;

use outbox::{Backoff, Context, HandlerError, State, handler};
use sea_orm::{ActiveModelTrait, ActiveValue::Set};

use crate::{
    entities::payment,
    events::OrderPlaced,
    payments::{Charge, PaymentProvider},
};

/// Charges the customer's card.
///
/// A charge does not roll back. The idempotency key is the same for each delivery of the message, so the provider
/// charges the card once. No transaction is open during the charge.
#[handler(
    consumer = "billing",
    backoff = Backoff::exponential(Duration::from_millis(200), Duration::from_secs(60)),
    timeout = Duration::from_secs(20),
)]
pub async fn charge_customer(
    event: OrderPlaced,
    provider: State<PaymentProvider>,
    cx: Context,
) -> Result<(), HandlerError> {
    let charge = provider.charge(&cx.idempotency_key(), event.cents).await;
    // While the provider is down, the message waits. Its refusal is final.
    let reference = match charge.map_err(HandlerError::unavailable)? {
        Charge::Paid { reference } => reference,
        Charge::Declined { reason } => return Err(HandlerError::reject(reason)),
    };
    let payment = payment::ActiveModel {
        order_id: Set(event.order_id),
        reference: Set(reference),
        ..Default::default()
    };
    // This transaction commits with the inbox row, so the payment is recorded once.
    let tx = cx.begin().await?;
    payment.insert(tx).await?;
    Ok(())
}
