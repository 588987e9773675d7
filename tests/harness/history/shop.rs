//! The shop: its tables, events and handlers, and placing an order.

use std::time::Duration;

use outbox::{
    BatchContext, Bus, Context, Envelope, HandlerError, IntegrationEvent, OpenTx, PublishOptions,
    SeaOrm, handler,
};
use outbox_core::failpoint::Failpoint;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, Statement,
    TransactionTrait, sea_query::Query,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    plan::{Handling, Planned, Publishing},
    service::Service,
};

/// The names of the consumers that all services have.
pub(super) const CONSUMERS: [&str; 5] = ["shipping", "billing", "booking", "following", "counting"];

/// The tables with one effect per placed order and service.
pub(super) const OF_PLACED: &[&str] = &["effects", "steps", "quotes", "counts"];
/// The tables with one effect per shipped order and service.
pub(super) const OF_SHIPPED: &[&str] = &["bills", "bookings", "receipts"];
/// The tables of the handlers that a world of one service does not have.
pub(super) const OF_THREE_SERVICES: [&str; 3] = ["quotes", "receipts", "counts"];

/// The tables of the handlers that reject some orders.
pub(super) const OF_REJECTING: [&str; 3] = ["effects", "steps", "counts"];

/// The first half of the message id of an order that is rejected. The second half is its number.
const REJECTED: u64 = 0x7e1e_c7ed;

/// An event that is never to be seen: what published it was undone.
pub(super) const GHOST: i64 = -1;

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
pub(super) struct OrderPlaced {
    pub(super) number: i64,
    pub(super) customer: Option<String>,
    pub(super) handling: Handling,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.shipped.{region}")]
pub(super) struct OrderShipped {
    pub(super) number: i64,
    /// 0 or 1.
    region: i64,
}

/// The key of all reports.
pub(super) const SHELF: &str = "reports";

/// Too large for its stream at first.
#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "reports.made", key = shelf, may_go_unread = true)]
pub(super) struct ReportMade {
    pub(super) number: i64,
    pub(super) shelf: String,
}

/// Creates the shop's own tables.
pub(super) async fn create_tables(db: &DatabaseConnection) -> Result<(), DbErr> {
    let discards = ["discarded_effects", "discarded_steps", "discarded_counts"];
    let of_services = [OF_PLACED, OF_SHIPPED, &discards, &["repaired", "noted"]].concat();
    let of_services = of_services.into_iter().map(|table| {
        let more = match table {
            "steps" => ", customer VARCHAR(40), previous BIGINT NOT NULL, earlier BIGINT",
            "counts" => ", customer VARCHAR(40), previous BIGINT NOT NULL",
            _ => "",
        };
        format!("CREATE TABLE {table} (service VARCHAR(40) NOT NULL, number BIGINT NOT NULL{more})")
    });
    let others = [
        "CREATE TABLE orders (number BIGINT NOT NULL PRIMARY KEY)",
        "CREATE TABLE reports (number BIGINT NOT NULL PRIMARY KEY)",
        "CREATE TABLE notes (number BIGINT NOT NULL PRIMARY KEY)",
        "CREATE TABLE violations (what TEXT NOT NULL)",
        "CREATE INDEX steps_of_customer ON steps (service, customer, number)",
    ];
    for sql in of_services.chain(others.map(str::to_owned)) {
        db.execute_unprepared(&sql).await?;
    }
    Ok(())
}

/// The service under which outbox runs a handler.
pub(super) fn service(cx: &Context) -> String {
    let key = cx.idempotency_key();
    key.split('.').next().unwrap_or_default().to_owned()
}

/// Every service records the order. The service that has placed it also publishes that it is shipped.
#[handler(
    consumer = "shipping",
    timeout = Duration::from_secs(1)
)]
pub(super) async fn ship(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    ship_in(tx, order, cx).await
}

pub(super) async fn ship_in(
    tx: &(impl ConnectionTrait + OpenTx<SeaOrm>),
    order: OrderPlaced,
    cx: Context,
) -> Result<(), HandlerError> {
    let first = cx.attempt() == 1;
    misbehave(&order, tx, &cx).await?;
    let (number, service) = (order.number, service(&cx));
    insert_for(tx, "effects", &service, number).await?;
    if service == Service::of_order(number).name() {
        let region = number % 2;
        cx.publish(tx, &OrderShipped { number, region }).await?;
    }
    match order.handling {
        Handling::FailAfterTheEffect if first => Err(HandlerError::retry("no paper for the label")),
        Handling::SwallowAnError if first => {
            // On PostgreSQL the transaction is doomed from here on.
            let _ = tx.execute_unprepared("SELECT nothing FROM nowhere").await;
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Writes each order with the one before it of the same customer, as this transaction sees it.
///
/// The order with the most `earlier` ones was applied last, and so is the customer's state.
#[handler(
    consumer = "following",
    timeout = Duration::from_secs(1)
)]
pub(super) async fn follow(order: OrderPlaced, cx: Context) -> Result<(), HandlerError> {
    follow_in(cx.begin().await?, order, &cx).await
}

pub(super) async fn follow_in(
    tx: &impl ConnectionTrait,
    order: OrderPlaced,
    cx: &Context,
) -> Result<(), HandlerError> {
    misbehave(&order, tx, cx).await?;
    let (number, service) = (order.number, service(cx));
    let sql = match order.customer {
        Some(customer) => format!(
            "INSERT INTO steps (service, number, customer, previous, earlier) \
             SELECT '{service}', {number}, '{customer}', COALESCE(MAX(number), -1), COUNT(*) FROM steps \
             WHERE service = '{service}' AND customer = '{customer}'"
        ),
        None => format!(
            "INSERT INTO steps (service, number, previous) VALUES ('{service}', {number}, -1)"
        ),
    };
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

/// Writes each order with the number of its customer's earlier effects. Two handlers that overlap write the same number.
///
/// A rejected order does not block its key, and its replay is slow. So new orders of the key arrive during the replay.
#[handler(consumer = "counting")]
pub(super) async fn count(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let number = order.number;
    let service = service(&cx);
    let customer = order.customer.clone().unwrap_or_else(|| number.to_string());
    let earlier = format!(
        "SELECT COUNT(*) AS number FROM counts WHERE service = '{service}' AND customer = '{customer}'"
    );
    let previous = numbers(tx, &earlier).await?[0];
    if order.handling == Handling::Reject {
        misbehave(&order, tx, &cx).await?;
        // On SQLite, no order can arrive during a transaction. A series of slow replays would only block all writers,
        // and the jobs would lose their slots without heartbeats.
        if tx.get_database_backend() != DbBackend::Sqlite {
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
    }
    let insert = format!(
        "INSERT INTO counts (service, number, customer, previous) VALUES ('{service}', {number}, '{customer}', {previous})"
    );
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

/// The step of a handler before its effect.
async fn misbehave(
    order: &OrderPlaced,
    tx: &impl ConnectionTrait,
    cx: &Context,
) -> Result<(), HandlerError> {
    let first = cx.attempt() == 1;
    match order.handling {
        Handling::Fail(times) if cx.attempt() <= times => {
            return Err(HandlerError::retry("the carrier is closed"));
        }
        Handling::Reject if !has(tx, "repaired", &service(cx), order.number).await? => {
            return Err(HandlerError::reject("the carrier never goes there"));
        }
        Handling::Panic if first => panic!("the carrier has lost its head"),
        Handling::Hang if first => std::future::pending::<()>().await,
        Handling::TakeTime => tokio::time::sleep(Duration::from_millis(300)).await,
        Handling::KillTheConnection if cx.deliveries() == 1 => kill_connection(tx).await?,
        _ => {}
    }
    Ok(())
}

#[handler(consumer = "billing")]
pub(super) async fn bill(
    shipped: OrderShipped,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    Ok(insert_for(tx, "bills", &service(&cx), shipped.number).await?)
}

/// The same in batches.
#[handler(consumer = "booking")]
pub(super) async fn book(
    shipped: Vec<Envelope<OrderShipped>>,
    tx: &DatabaseTransaction,
    cx: BatchContext,
) -> Result<(), HandlerError> {
    for order in shipped {
        let service = service(&cx.for_message(&order));
        insert_for(tx, "bookings", &service, order.payload.number).await?;
    }
    Ok(())
}

/// Only some builds have this handler.
#[handler(consumer = "billing")]
pub(super) async fn quote(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    Ok(insert_for(tx, "quotes", &service(&cx), order.number).await?)
}

/// Only some builds have this handler. Its consumer is ordered.
#[handler(consumer = "following")]
pub(super) async fn confirm(
    shipped: OrderShipped,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    Ok(insert_for(tx, "receipts", &service(&cx), shipped.number).await?)
}

async fn kill_connection(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    let kill = match tx.get_database_backend() {
        DbBackend::Postgres => "SELECT pg_terminate_backend(pg_backend_pid())",
        DbBackend::MySql => "KILL CONNECTION_ID()",
        _ => return Ok(()),
    };
    tx.execute_unprepared(kill).await.map(drop)
}

pub(super) async fn insert(
    db: &impl ConnectionTrait,
    table: &str,
    number: i64,
) -> Result<(), DbErr> {
    let sql = format!("INSERT INTO {table} (number) VALUES ({number})");
    db.execute_unprepared(&sql).await.map(drop)
}

pub(super) async fn insert_for(
    db: &impl ConnectionTrait,
    table: &str,
    service: &str,
    number: i64,
) -> Result<(), DbErr> {
    let sql = format!("INSERT INTO {table} (service, number) VALUES ('{service}', {number})");
    db.execute_unprepared(&sql).await.map(drop)
}

/// Whether the table has this order for this service.
pub(super) async fn has(
    db: &impl ConnectionTrait,
    table: &str,
    service: &str,
    number: i64,
) -> Result<bool, DbErr> {
    let sql =
        format!("SELECT number FROM {table} WHERE service = '{service}' AND number = {number}");
    Ok(!numbers(db, &sql).await?.is_empty())
}

/// Records a violation that leaves no other trace. Any process can do so, and the check reads them.
pub(super) async fn violation(db: &impl ConnectionTrait, text: &str) -> Result<(), DbErr> {
    let insert = Query::insert()
        .into_table("violations")
        .columns(["what"])
        .values_panic([text.into()])
        .to_owned();
    db.execute(&insert).await.map(drop)
}

/// The column `number` of a query.
pub(super) async fn numbers(db: &impl ConnectionTrait, sql: &str) -> Result<Vec<i64>, DbErr> {
    let statement = Statement::from_string(db.get_database_backend(), sql);
    let rows = db.query_all_raw(statement).await?;
    rows.iter().map(|row| row.try_get("", "number")).collect()
}

/// The message id of an order or job that its plan rejects.
pub(super) const fn rejected_id(number: i64) -> Uuid {
    Uuid::from_u64_pair(REJECTED, number.unsigned_abs())
}

/// The number of the order or job with this message id, if its plan rejects it.
pub(super) fn rejected_order(id: Uuid) -> Option<i64> {
    let (mark, number) = id.as_u64_pair();
    number.try_into().ok().filter(|_| mark == REJECTED)
}

/// Places one order as planned. It may be there already, and the caller asks again after an error.
pub(super) async fn place(
    bus: &Bus,
    db: &DatabaseConnection,
    order: &Planned,
) -> Result<(), HandlerError> {
    let number = order.number;
    let event = OrderPlaced {
        number,
        customer: order.customer.clone(),
        handling: order.handling,
    };
    let ghost = OrderPlaced {
        number: GHOST,
        ..event.clone()
    };
    let mut options = PublishOptions::new();
    if order.handling == Handling::Reject {
        options = options.id(rejected_id(number));
    } else if order.publishing == Publishing::Twice {
        options = options.id(Uuid::now_v7());
    }
    if matches!(
        order.publishing,
        Publishing::OwnTransaction | Publishing::OwnTransactionWithUndoneSavepoint
    ) {
        let tx = bus.begin().await?;
        insert(&tx, "orders", number).await?;
        bus.publish_with(&tx, &event, options).await?;
        if order.publishing == Publishing::OwnTransactionWithUndoneSavepoint {
            let savepoint = tx.begin().await?;
            bus.publish(&savepoint, &ghost).await?;
            savepoint.rollback().await?;
        }
        tx.commit().await?;
        return Ok(());
    }
    let tx = db.begin().await?;
    insert(&tx, "orders", number).await?;
    match order.publishing {
        Publishing::UndoneSavepoint => {
            let savepoint = tx.begin().await?;
            bus.publish(&savepoint, &ghost).await?;
            savepoint.rollback().await?;
            bus.publish_with(&tx, &event, options).await?;
        }
        Publishing::Twice => {
            for _ in 0..2 {
                bus.publish_with(&tx, &event, options.clone()).await?;
            }
        }
        Publishing::Scheduled => {
            let later = options.delay(Duration::from_millis(200));
            bus.publish_with(&tx, &event, later).await?;
        }
        Publishing::RolledBack => {
            bus.publish(&tx, &ghost).await?;
            return Ok(tx.rollback().await?);
        }
        Publishing::Dropped => {
            bus.publish(&tx, &ghost).await?;
            return Ok(());
        }
        _ => {
            bus.publish_with(&tx, &event, options).await?;
        }
    }
    tx.commit().await?;
    Failpoint::after(|| "the order's own commit".to_owned()).passed();
    bus.notify_relay();
    Ok(())
}

/// Makes a report.
pub(super) async fn report(bus: &Bus, number: i64) -> Result<(), HandlerError> {
    let tx = bus.begin().await?;
    insert(&tx, "reports", number).await?;
    let report = ReportMade {
        number,
        shelf: SHELF.to_owned(),
    };
    bus.publish(&tx, &report).await?;
    tx.commit().await?;
    Ok(())
}
