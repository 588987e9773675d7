//! A shop whose queries sqlx checks at compile time.

use outbox::{Bus, Consumer, Context, handler, handlers};
use sqlx::{
    PgConnection, Postgres, Transaction,
    types::chrono::{DateTime, Utc},
};

use crate::{
    events::{OrderPlaced, OrderShipped},
    linger,
};

/// This compiles only if outbox has not enabled sqlx's feature `time`, whose types would replace those of chrono.
struct Effect {
    written_at: DateTime<Utc>,
}

async fn write_effect(
    connection: &mut PgConnection,
    order_id: i64,
    cx: &Context,
) -> sqlx::Result<()> {
    let insert = sqlx::query_as!(
        Effect,
        "INSERT INTO effects (consumer, order_id, correlation_id) VALUES ($1, $2, $3) RETURNING written_at",
        cx.consumer(),
        order_id,
        cx.correlation_id(),
    );
    assert!(insert.fetch_one(connection).await?.written_at.timestamp() > 0);
    Ok(())
}

pub async fn place_order(bus: &Bus) -> sqlx::Result<()> {
    let mut tx = bus.begin_sqlx::<Postgres>().await?;
    let insert = sqlx::query!("INSERT INTO orders (library) VALUES ('sqlx') RETURNING id, library");
    let order = insert.fetch_one(&mut **tx).await?;
    let event = OrderPlaced {
        library: order.library,
        order_id: order.id,
    };
    bus.publish(&mut tx, &event).await?;
    linger().await;
    Ok(tx.commit().await?)
}

#[handler(consumer = "sqlx-shipping", subject = "shop.sqlx.placed")]
async fn ship(
    order: OrderPlaced,
    tx: &mut Transaction<'_, Postgres>,
    cx: Context,
) -> sqlx::Result<()> {
    write_effect(tx, order.order_id, &cx).await?;
    cx.publish(&mut *tx, &order.shipped()).await?;
    linger().await;
    Ok(())
}

#[handler(consumer = "sqlx-billing", subject = "shop.sqlx.shipped")]
async fn bill(order: OrderShipped, connection: &mut PgConnection, cx: Context) -> sqlx::Result<()> {
    let order = sqlx::query!("SELECT id FROM orders WHERE id = $1", order.order_id);
    let order = order.fetch_one(&mut *connection).await?;
    write_effect(connection, order.id, &cx).await
}

pub fn consumers() -> [Consumer; 2] {
    [handlers![ship], handlers![bill]]
}
