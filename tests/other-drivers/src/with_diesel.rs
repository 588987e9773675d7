//! A shop that begins all its transactions with diesel-async.

use diesel::{
    QueryResult,
    pg::Pg,
    prelude::{ExpressionMethods, table},
    sql_types::{BigInt, Binary, Text},
};
use diesel_async::{AsyncConnection, AsyncPgConnection, RunQueryDsl, pooled_connection::deadpool};
use outbox::{
    BoxError, Bus, Consumer, Context, InboxRow, SqlStatement, SqlValue, State, handler, handlers,
};

use crate::{
    events::{OrderPlaced, OrderShipped},
    linger,
};

pub type Pool = deadpool::Pool<AsyncPgConnection>;

table! {
    orders (id) {
        id -> BigInt,
        library -> Text,
    }
}

table! {
    effects (order_id) {
        consumer -> Text,
        order_id -> BigInt,
        correlation_id -> Text,
    }
}

async fn run(connection: &mut AsyncPgConnection, statement: SqlStatement) -> QueryResult<usize> {
    let mut query = diesel::sql_query(statement.sql).into_boxed::<Pg>();
    for value in statement.values {
        query = match value {
            SqlValue::BigInt(number) => query.bind::<BigInt, _>(number),
            SqlValue::Text(text) => query.bind::<Text, _>(text),
            SqlValue::Bytes(bytes) => query.bind::<Binary, _>(bytes),
        };
    }
    query.execute(connection).await
}

async fn write_effect(
    connection: &mut AsyncPgConnection,
    order_id: i64,
    cx: &Context,
) -> QueryResult<usize> {
    let values = (
        effects::consumer.eq(cx.consumer()),
        effects::order_id.eq(order_id),
        effects::correlation_id.eq(cx.correlation_id()),
    );
    diesel::insert_into(effects::table)
        .values(values)
        .execute(connection)
        .await
}

pub async fn place_order(bus: &Bus, pool: &Pool) -> Result<(), BoxError> {
    let mut connection = pool.get().await?;
    let place = async |tx: &mut AsyncPgConnection| -> Result<(), BoxError> {
        let library = "diesel".to_owned();
        let insert = diesel::insert_into(orders::table).values(orders::library.eq(&library));
        let order_id = insert.returning(orders::id).get_result(tx).await?;
        for statement in bus.statements(&OrderPlaced { library, order_id })? {
            run(tx, statement).await?;
        }
        linger().await;
        Ok(())
    };
    AsyncPgConnection::transaction(&mut connection, place).await?;
    bus.notify_relay();
    Ok(())
}

#[handler(consumer = "diesel-shipping", subject = "shop.diesel.placed")]
async fn ship(
    order: OrderPlaced,
    row: InboxRow,
    pool: State<Pool>,
    cx: Context,
) -> Result<(), BoxError> {
    let mut connection = pool.get().await?;
    let ship = async move |tx: &mut AsyncPgConnection| -> Result<(), BoxError> {
        run(tx, row.statement()).await?;
        write_effect(tx, order.order_id, &cx).await?;
        for statement in cx.statements(&order.shipped())? {
            run(tx, statement).await?;
        }
        linger().await;
        Ok(())
    };
    AsyncPgConnection::transaction(&mut connection, ship).await?;
    // A kill in this time leaves a committed effect whose message is delivered again.
    linger().await;
    Ok(())
}

#[handler(consumer = "diesel-billing", subject = "shop.diesel.shipped")]
async fn bill(
    order: OrderShipped,
    row: InboxRow,
    pool: State<Pool>,
    cx: Context,
) -> Result<(), BoxError> {
    let mut connection = pool.get().await?;
    let bill = async move |tx: &mut AsyncPgConnection| {
        run(tx, row.statement()).await?;
        write_effect(tx, order.order_id, &cx).await
    };
    AsyncPgConnection::transaction(&mut connection, bill).await?;
    linger().await;
    Ok(())
}

pub fn consumers() -> [Consumer; 2] {
    [handlers![ship], handlers![bill]]
}
