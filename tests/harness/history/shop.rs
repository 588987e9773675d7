//! The shop: its tables, events and handlers, and placing an order.

use std::time::Duration;

use outbox::{Bus, Context, HandlerError, IntegrationEvent, PublishOptions, handler};
use outbox_core::failpoint::Failpoint;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, Statement,
    TransactionTrait,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::plan::{Handling, Planned, Publishing};

/// The names of all consumers.
pub(super) const CONSUMERS: [&str; 4] = ["shipping", "billing", "booking", "following"];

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
#[event(subject = "shop.orders.shipped")]
pub(super) struct OrderShipped {
    pub(super) number: i64,
}

/// The key of all reports.
pub(super) const SHELF: &str = "reports";

/// Too large for its stream at first.
#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "reports.made", key = shelf)]
pub(super) struct ReportMade {
    pub(super) number: i64,
    pub(super) shelf: String,
}

/// Creates the shop's own tables.
pub(super) async fn create_tables(db: &DatabaseConnection) -> Result<(), DbErr> {
    for table in [
        "orders (number BIGINT NOT NULL PRIMARY KEY)",
        "reports (number BIGINT NOT NULL PRIMARY KEY)",
        "effects (number BIGINT NOT NULL)",
        "bills (number BIGINT NOT NULL)",
        "bookings (number BIGINT NOT NULL)",
        "mended (number BIGINT NOT NULL)",
        "steps (number BIGINT NOT NULL, customer VARCHAR(40), previous BIGINT NOT NULL)",
    ] {
        db.execute_unprepared(&format!("CREATE TABLE {table}"))
            .await?;
    }
    Ok(())
}

#[handler(
    consumer = "shipping",
    max_attempts = 5,
    timeout = Duration::from_secs(1)
)]
pub(super) async fn ship(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let first = cx.attempt() == 1;
    misbehave(&order, tx, &cx).await?;
    insert(tx, "effects", order.number).await?;
    cx.publish(
        tx,
        &OrderShipped {
            number: order.number,
        },
    )
    .await?;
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
#[handler(
    consumer = "following",
    max_attempts = 5,
    timeout = Duration::from_secs(1)
)]
pub(super) async fn follow(order: OrderPlaced, cx: Context) -> Result<(), HandlerError> {
    let tx = cx.begin().await?;
    misbehave(&order, tx, &cx).await?;
    let number = order.number;
    let sql = match order.customer {
        Some(customer) => format!(
            "INSERT INTO steps (number, customer, previous) \
             SELECT {number}, '{customer}', COALESCE(MAX(number), -1) FROM steps WHERE customer = '{customer}'"
        ),
        None => format!("INSERT INTO steps (number, previous) VALUES ({number}, -1)"),
    };
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

/// What a handler does before its effect.
async fn misbehave(
    order: &OrderPlaced,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    let first = cx.attempt() == 1;
    match order.handling {
        Handling::Fail(times) if cx.attempt() <= times => {
            return Err(HandlerError::retry("the carrier is closed"));
        }
        Handling::Reject if numbers(tx, "SELECT number FROM mended").await?.is_empty() => {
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

#[handler(
    consumer = "billing",
    max_attempts = 5,
    timeout = Duration::from_secs(2)
)]
pub(super) async fn bill(
    shipped: OrderShipped,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    insert(tx, "bills", shipped.number).await?;
    Ok(())
}

/// The same in batches.
#[handler(
    consumer = "booking",
    max_attempts = 5,
    timeout = Duration::from_secs(2)
)]
pub(super) async fn book(
    shipped: Vec<OrderShipped>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    for order in shipped {
        insert(tx, "bookings", order.number).await?;
    }
    Ok(())
}

async fn kill_connection(tx: &DatabaseTransaction) -> Result<(), DbErr> {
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

/// The column `number` of a query.
pub(super) async fn numbers(db: &impl ConnectionTrait, sql: &str) -> Result<Vec<i64>, DbErr> {
    let statement = Statement::from_string(db.get_database_backend(), sql);
    let rows = db.query_all_raw(statement).await?;
    rows.iter().map(|row| row.try_get("", "number")).collect()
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
    if matches!(
        order.publishing,
        Publishing::OwnTransaction | Publishing::OwnTransactionWithUndoneSavepoint
    ) {
        let tx = bus.begin().await?;
        insert(&tx, "orders", number).await?;
        bus.publish(&tx, &event).await?;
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
            bus.publish(&tx, &event).await?;
        }
        Publishing::Twice => {
            let id = Uuid::now_v7();
            for _ in 0..2 {
                bus.publish_with(&tx, &event, PublishOptions::new().id(id))
                    .await?;
            }
        }
        Publishing::Scheduled => {
            let later = PublishOptions::new().delay(Duration::from_millis(200));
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
            bus.publish(&tx, &event).await?;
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
