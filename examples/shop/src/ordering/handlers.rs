//! The steps of an order. Each step causes the next, so their events cannot overtake each other.

use outbox::{Consumer, Context, HandlerError, handler, handlers};
use sea_orm::DatabaseTransaction;

use super::order;
use crate::events::{
    GracePeriodEnded, OrderAbandoned, OrderConfirmed, PaymentDeclined, PaymentDue,
    PaymentSucceeded, Status, StockRefused, StockReserved,
};

pub fn consumer() -> Consumer {
    handlers![
        confirm,
        request_payment,
        mark_out_of_stock,
        mark_paid,
        abandon
    ]
}

#[handler(consumer = "orders")]
async fn confirm(
    event: GracePeriodEnded,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let order = advance(tx, &cx, event.order_id, Status::Confirmed).await?;
    let confirmed = OrderConfirmed {
        order_id: order.id,
        item: order.item,
        quantity: order.quantity,
    };
    cx.publish(tx, &confirmed).await?;
    Ok(())
}

#[handler(consumer = "orders")]
async fn request_payment(
    event: StockReserved,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let order = advance(tx, &cx, event.order_id, Status::Reserved).await?;
    let due = PaymentDue {
        order_id: order.id,
        card: order.card,
        cents: event.cents,
    };
    cx.publish(tx, &due).await?;
    Ok(())
}

#[handler(consumer = "orders")]
async fn mark_out_of_stock(
    event: StockRefused,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    advance(tx, &cx, event.order_id, Status::OutOfStock).await?;
    Ok(())
}

#[handler(consumer = "orders")]
async fn mark_paid(
    event: PaymentSucceeded,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    advance(tx, &cx, event.order_id, Status::Paid).await?;
    Ok(())
}

#[handler(consumer = "orders")]
async fn abandon(
    event: PaymentDeclined,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let order = advance(tx, &cx, event.order_id, Status::Declined).await?;
    cx.publish(tx, &OrderAbandoned { order_id: order.id })
        .await?;
    Ok(())
}

/// Changes the status of an order, and publishes the change.
async fn advance(
    tx: &DatabaseTransaction,
    cx: &Context,
    id: i64,
    status: Status,
) -> Result<order::Model, HandlerError> {
    let order = order::set_status(tx, id, status).await?;
    cx.publish(tx, &order.status_changed()).await?;
    Ok(order)
}
