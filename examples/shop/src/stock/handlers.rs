//! Neither handler checks whether it has seen an order before. The inbox does that.

use outbox::{Consumer, Context, HandlerError, handler, handlers};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, DatabaseTransaction, DbErr, EntityTrait, ExprTrait, ModelTrait,
    QueryFilter, QuerySelect, Set, sea_query::Expr,
};

use super::{
    product::{Column, Entity},
    reservation,
};
use crate::events::{OrderAbandoned, OrderConfirmed, StockRefused, StockReserved};

pub fn consumer() -> Consumer {
    // Without the order, a release could overtake its reservation, and the pieces would stay reserved.
    handlers![reserve, release].ordered()
}

#[handler(consumer = "reservations")]
pub async fn reserve(
    event: OrderConfirmed,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let OrderConfirmed {
        order_id,
        item,
        quantity,
    } = event;
    // Orders are handled side by side. The lock keeps two of them from taking the last piece.
    let product = Entity::find_by_id(&item).lock_exclusive().one(tx).await?;
    let Some(product) = product.filter(|product| product.available >= quantity) else {
        cx.publish(tx, &StockRefused { order_id }).await?;
        return Ok(());
    };
    add(tx, &item, -quantity).await?;
    reservation::ActiveModel {
        order_id: Set(order_id),
        item: Set(item),
        quantity: Set(quantity),
    }
    .insert(tx)
    .await?;
    let cents = product.cents * i64::from(quantity);
    cx.publish(tx, &StockReserved { order_id, cents }).await?;
    Ok(())
}

#[handler(consumer = "reservations")]
pub async fn release(event: OrderAbandoned, tx: &DatabaseTransaction) -> Result<(), DbErr> {
    if let Some(reserved) = reservation::Entity::find_by_id(event.order_id)
        .one(tx)
        .await?
    {
        add(tx, &reserved.item, reserved.quantity).await?;
        reserved.delete(tx).await?;
    }
    Ok(())
}

async fn add(tx: &DatabaseTransaction, item: &str, pieces: i32) -> Result<(), DbErr> {
    Entity::update_many()
        .col_expr(Column::Available, Expr::col(Column::Available).add(pieces))
        .filter(Column::Name.eq(item))
        .exec(tx)
        .await?;
    Ok(())
}
