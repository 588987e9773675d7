//! Incidents that a handler causes with its transactions.

use outbox::{HandlerError, State, handler, handlers};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};

use super::fixture::{
    App, Broker, CONSUMER, Course, Fixture, PACE, execute, order, record_shipment,
};
use crate::support::shop::OrderPlaced;

/// The handler returns `Ok`, but PostgreSQL has aborted its transaction.
pub(super) async fn an_ignored_error_aborts_the_transaction(broker: Broker) {
    #[handler(consumer = "shipping")]
    async fn ship(placed: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
        record_shipment(tx, placed.number).await?;
        // "The customer may exist already."
        let sql = "INSERT INTO customers VALUES ('ada')";
        let _ = tx.execute_unprepared(sql).await;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let sql = "CREATE TABLE customers (name TEXT PRIMARY KEY); \
        INSERT INTO customers VALUES ('ada')";
    execute(&fixture.app.pool, sql).await;
    let runtime = fixture.release(handlers![ship]);
    fixture.deploy(runtime).await;
    fixture.keep_ordering().await;
    let aborted = ["aborted", "duplicate key", "ignored an error", "swallowed"];
    fixture.expect(&[CONSUMER, &aborted]).await;
}

/// The second update goes through the pool, so PostgreSQL sees no deadlock.
pub(super) async fn the_handler_waits_for_its_own_lock(broker: Broker) {
    #[handler(consumer = "shipping")]
    async fn ship(
        placed: OrderPlaced,
        tx: &DatabaseTransaction,
        app: State<App>,
    ) -> Result<(), HandlerError> {
        let sql = "UPDATE stock SET items = items - 1";
        tx.execute_unprepared(sql).await?;
        app.pool.execute_unprepared(sql).await?;
        record_shipment(tx, placed.number).await?;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.release(handlers![ship]);
    fixture.deploy(runtime).await;
    fixture.keep_ordering().await;
    fixture.await_blocked_session().await;
    fixture
        .expect(&[
            CONSUMER,
            &["lock on `stock`", "waits for a lock"],
            &["outbox handlers"],
        ])
        .await;
}

/// In a burst, each connection of the application's pool belongs to a handler that waits for another one.
///
/// The handler begins its own transaction, because that of the library is not from this pool.
pub(super) async fn the_handler_takes_a_second_connection(broker: Broker) {
    #[handler(consumer = "shipping")]
    async fn ship(placed: OrderPlaced, app: State<App>) -> Result<(), HandlerError> {
        let tx = app.pool.begin().await?;
        tx.execute_unprepared("SELECT pg_sleep(0.3)").await?;
        app.pool.execute_unprepared("SELECT * FROM stock").await?;
        record_shipment(&tx, placed.number).await?;
        tx.commit().await?;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.release(handlers![ship]);
    fixture.deploy(runtime).await;
    // One order at a time does no harm.
    order(&fixture.producer, 1000).await;
    fixture.await_shipped(2).await;
    let tx = fixture.producer.begin().await.unwrap();
    execute(&tx, "INSERT INTO orders SELECT generate_series(1001, 1300)").await;
    let event = |number| OrderPlaced {
        number,
        customer: None,
    };
    let events: Vec<_> = (1001..=1300).map(event).collect();
    fixture.producer.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    fixture.keep_ordering().await;
    let empty = [
        "exhausted",
        "timed out",
        "timeout",
        "in use",
        "no free",
        "waiting",
        "waits",
        "busy",
        "full",
    ];
    // The handlers fail in waves, and a few succeed after each.
    fixture.watch(&[&["pool"], &empty], Course::Lags).await;
    let shipped = fixture.count("effects").await;
    let (began, wave) = (std::time::Instant::now(), PACE * 16);
    while began.elapsed() < wave && fixture.count("effects").await < shipped + 10 {
        fixture.cli.says("check", 3, "pool").await;
        tokio::time::sleep(PACE).await;
    }
}

/// Otherwise the next message would not find its tables.
pub(super) async fn a_handler_leaves_no_search_path_on_the_connection(broker: Broker) {
    #[handler(consumer = "shipping")]
    async fn ship(placed: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
        record_shipment(tx, placed.number).await?;
        tx.execute_unprepared("SET search_path TO acme").await?;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.release(handlers![ship].concurrency(1));
    fixture.deploy(runtime).await;
    for number in 1..=5 {
        order(&fixture.producer, number).await;
    }
    fixture.await_shipped(6).await;
    fixture.await_well().await;
}
