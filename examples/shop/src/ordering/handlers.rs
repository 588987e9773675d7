//! The saga of an order. It asks stock and payment at the same time, joins their answers, and then charges the card.

use std::time::Duration;

use outbox::{
    Consumer, Context, Dead, HandlerError, ReplyTo, handler, handlers,
    saga::{MaybeEnded, NewSaga, Saga, SagaState},
};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use super::order;
use crate::events::{
    AnswersOverdue, AwaitOutcome, CardScreened, GracePeriodEnded, OrderAbandoned, OrderConfirmed,
    OrderFinished, PaymentDeclined, PaymentDue, PaymentSucceeded, ScreenCard, Status, StockRefused,
    StockReserved,
};

/// How long an order waits for the answers of stock and payment. It outlasts deploys and most outages.
const PATIENCE: Duration = Duration::from_hours(24);

#[derive(Debug, Serialize, Deserialize, SagaState)]
#[saga(name = "fulfilment")]
struct Fulfilment {
    order_id: i64,
    status: Status,
    /// The price of the pieces, once stock has reserved them.
    reserved_cents: Option<i64>,
    is_card_accepted: bool,
    /// The checkout that waits for the final status.
    checkout: Option<ReplyTo<AwaitOutcome>>,
}

pub fn consumer() -> Consumer {
    handlers![
        confirm,
        note_reservation,
        note_screening,
        mark_out_of_stock,
        give_up_screening,
        give_up_waiting,
        mark_paid,
        mark_declined,
        report_outcome
    ]
}

/// Starts the saga, and forks.
#[handler(consumer = "orders")]
async fn confirm(
    event: GracePeriodEnded,
    saga: NewSaga<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let order_id = event.order_id;
    let mut saga = saga.start(Fulfilment {
        order_id,
        status: Status::Placed,
        reserved_cents: None,
        is_card_accepted: false,
        checkout: None,
    });
    saga.set_deadline(PATIENCE, AnswersOverdue { order_id });
    let order::Model {
        item,
        quantity,
        card,
        ..
    } = advance(&mut saga, Status::Confirmed, tx, &cx).await?;
    cx.publish(
        tx,
        &OrderConfirmed {
            order_id,
            item,
            quantity,
        },
    )
    .await?;
    cx.publish(tx, &ScreenCard { order_id, card }).await?;
    Ok(())
}

#[handler(consumer = "orders")]
async fn note_reservation(
    event: StockReserved,
    saga: MaybeEnded<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let MaybeEnded::Open(mut saga) = saga else {
        // The order has failed before this answer, so the pieces are released again.
        let order_id = event.order_id;
        cx.publish(tx, &OrderAbandoned { order_id }).await?;
        return Ok(());
    };
    saga.reserved_cents = Some(event.cents);
    join(saga, tx, &cx).await
}

#[handler(consumer = "orders")]
async fn note_screening(
    event: CardScreened,
    saga: MaybeEnded<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    match saga {
        MaybeEnded::Open(mut saga) if event.is_accepted => {
            saga.is_card_accepted = true;
            join(saga, tx, &cx).await
        }
        saga => fail(saga, Status::Declined, tx, &cx).await,
    }
}

/// Charges the card when both answers are there.
async fn join(
    mut saga: Saga<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    let Some(cents) = saga.reserved_cents.filter(|_| saga.is_card_accepted) else {
        return Ok(());
    };
    // A charge cannot be taken back, so the saga now waits for payment without a deadline.
    saga.cancel_deadline::<AnswersOverdue>();
    let order = advance(&mut saga, Status::Reserved, tx, cx).await?;
    let due = PaymentDue {
        order_id: order.id,
        card: order.card,
        cents,
    };
    cx.publish(tx, &due).await?;
    Ok(())
}

#[handler(consumer = "orders")]
async fn mark_out_of_stock(
    _: StockRefused,
    saga: MaybeEnded<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    fail(saga, Status::OutOfStock, tx, &cx).await
}

#[handler(consumer = "orders")]
async fn give_up_screening(
    _: Dead<ScreenCard>,
    saga: MaybeEnded<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    fail(saga, Status::Cancelled, tx, &cx).await
}

#[handler(consumer = "orders")]
async fn give_up_waiting(
    _: AnswersOverdue,
    saga: Saga<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    finish(saga, Status::Cancelled, tx, &cx).await
}

#[handler(consumer = "orders")]
async fn mark_paid(
    _: PaymentSucceeded,
    saga: Saga<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    finish(saga, Status::Paid, tx, &cx).await
}

#[handler(consumer = "orders")]
async fn mark_declined(
    _: PaymentDeclined,
    saga: Saga<Fulfilment>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    finish(saga, Status::Declined, tx, &cx).await
}

/// Answers a checkout: at once if the order is finished, and otherwise in [`finish`].
#[handler(consumer = "orders")]
async fn report_outcome(
    _: AwaitOutcome,
    saga: MaybeEnded<Fulfilment>,
    checkout: ReplyTo<AwaitOutcome>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    match saga {
        MaybeEnded::Open(mut saga) => saga.checkout = Some(checkout),
        MaybeEnded::Ended(saga) => {
            checkout.reply(&cx, tx, &saga.outcome()).await?;
        }
        // Only a reply can be late.
        MaybeEnded::Late => {}
    }
    Ok(())
}

/// Finishes an order whose step has failed, unless an earlier failure has finished it.
async fn fail(
    saga: MaybeEnded<Fulfilment>,
    status: Status,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    match saga {
        MaybeEnded::Open(saga) => finish(saga, status, tx, cx).await,
        MaybeEnded::Ended(_) | MaybeEnded::Late => Ok(()),
    }
}

/// Ends the saga with a final status. The pieces of an order that is not paid are released.
async fn finish(
    mut saga: Saga<Fulfilment>,
    status: Status,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    let order_id = advance(&mut saga, status, tx, cx).await?.id;
    if status != Status::Paid && saga.reserved_cents.is_some() {
        cx.publish(tx, &OrderAbandoned { order_id }).await?;
    }
    if let Some(checkout) = &saga.checkout {
        checkout.reply(cx, tx, &saga.outcome()).await?;
    }
    saga.complete();
    Ok(())
}

/// Changes the status of an order, and publishes the change.
async fn advance(
    saga: &mut Fulfilment,
    status: Status,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<order::Model, HandlerError> {
    saga.status = status;
    let order = order::set_status(tx, saga.order_id, status).await?;
    cx.publish(tx, &order.status_changed()).await?;
    Ok(order)
}

impl Fulfilment {
    const fn outcome(&self) -> OrderFinished {
        OrderFinished {
            order_id: self.order_id,
            status: self.status,
        }
    }
}
