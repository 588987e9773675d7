//! The database ends a transaction, and the program ignores the error.

use std::time::Duration;

use outbox::{Backoff, HandlerError, State, Transaction, handler, handlers};
use outbox_tests::{Database, TestDatabase, on_every_database, test_on};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, TransactionTrait};

use crate::support::shop::{OrderPlaced, OrderShipped, Script, Shop};

#[handler(consumer = "shipping", max_attempts = 3, backoff = Backoff::fixed(Duration::from_millis(20)))]
async fn lose_the_transaction(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    script: State<Script>,
) -> Result<(), HandlerError> {
    script.start(order.number);
    tx.execute_unprepared("ROLLBACK").await?;
    Ok(())
}

on_every_database! {
    /// A lost transaction does not take the attempts with it.
    async fn a_handler_that_always_loses_its_transaction_ends_in_a_dead_letter(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::always_ship();
        let consumer = shop.consumer(&script, handlers![lose_the_transaction]);
        let relay = shop.relay();
        shop.order(1).await;
        let letters = shop.await_dead_letters(1).await;
        // Only MySQL and MariaDB do not commit the later statements, so only there a retry is safe.
        let attempts = if shop.db.kind.speaks_mysql() { 3 } else { 1 };
        assert_eq!((letters[0].attempts, script.starts(1)), (attempts, attempts));
        consumer.stop().await;
        relay.stop().await;
    }
}

/// Where the program ignores an error of MySQL or MariaDB.
#[derive(Debug, Clone, Copy)]
enum Ignored {
    InAFunction,
    InASavepoint,
    AChangedRecord,
}

async fn change(tx: &DatabaseTransaction, id: i64) -> Result<(), DbErr> {
    let sql = format!("UPDATE orders SET number = number WHERE number = {id}");
    tx.execute_unprepared(&sql).await.map(drop)
}

/// Makes the database end `tx`.
async fn lose(shop: &Shop, tx: &Transaction, how: Ignored) {
    let run = async |tx: &DatabaseTransaction, sql: &str| {
        tx.execute_unprepared(sql).await.unwrap();
    };
    let other = shop.db.connection.begin().await.unwrap();
    if matches!(how, Ignored::AChangedRecord) {
        run(tx, "SET innodb_snapshot_isolation = ON").await;
        run(tx, "SELECT * FROM orders").await;
        run(&other, "UPDATE orders SET number = 3 WHERE number = 2").await;
        other.commit().await.unwrap();
        let change = "UPDATE orders SET number = 4 WHERE number = 3";
        tx.execute_unprepared(change).await.unwrap_err();
        return;
    }
    for _ in 0..50 {
        // The transaction that has changed less is the victim.
        run(&other, "INSERT INTO effects (number) VALUES (1)").await;
    }
    change(tx, 1).await.unwrap();
    change(&other, 2).await.unwrap();
    let blocked = async {
        match how {
            Ignored::InASavepoint => {
                let savepoint = tx.begin().await.unwrap();
                let result = change(&savepoint, 2).await;
                let _ = savepoint.rollback().await;
                result
            }
            _ => change(tx, 2).await,
        }
    };
    let (result, _) = tokio::join!(blocked, change(&other, 1));
    result.unwrap_err();
    other.rollback().await.unwrap();
}

/// MySQL and MariaDB commit each statement that follows a deadlock.
async fn nothing_is_published_after_a_deadlock_that_nobody_noticed(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    for how in [
        Ignored::InAFunction,
        Ignored::InASavepoint,
        Ignored::AChangedRecord,
    ] {
        // Only MariaDB has this error.
        if matches!(how, Ignored::AChangedRecord) && kind == Database::MySql {
            continue;
        }
        for sql in [
            "DROP TABLE orders",
            "CREATE TABLE orders (number BIGINT PRIMARY KEY)",
            "INSERT INTO orders VALUES (1), (2)",
        ] {
            shop.db.connection.execute_unprepared(sql).await.unwrap();
        }
        let tx = shop.bus.begin().await.unwrap();
        let event = OrderShipped { number: 1 };
        shop.bus.publish(&tx, &event).await.unwrap();
        lose(&shop, &tx, how).await;
        let published = shop.bus.publish(&tx, &event).await;
        let checked = shop.bus.publish_checked(&tx, &event).await.unwrap_err();
        assert!(
            outbox_tests::chain(&checked).contains("transaction"),
            "{how:?}: {checked:?}"
        );
        let committed = tx.commit().await;
        assert!(published.is_err() && committed.is_err(), "{how:?}");
        assert_eq!(shop.count("outbox_event").await, 0, "{how:?}");
    }
}

test_on!(nothing_is_published_after_a_deadlock_that_nobody_noticed: mariadb, mysql);

/// Some errors end a transaction of SQLite.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_published_after_sqlite_has_rolled_back() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    for sql in [
        "CREATE TABLE customers (id BIGINT PRIMARY KEY)",
        "INSERT INTO customers VALUES (1)",
    ] {
        shop.db.connection.execute_unprepared(sql).await.unwrap();
    }
    let tx = shop.bus.begin().await.unwrap();
    let insert = "INSERT OR ROLLBACK INTO customers VALUES (1)";
    tx.execute_unprepared(insert).await.unwrap_err();
    let published = shop.bus.publish(&tx, &OrderShipped { number: 1 }).await;
    let committed = tx.commit().await;
    assert!(published.is_err() && committed.is_err());
    assert_eq!(shop.count("outbox_event").await, 0);
}

/// A plain SeaORM transaction ends by a statement that runs at the same time as `publish`, or just before it.
async fn nothing_is_published_beside_the_end_of_a_transaction(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let events = vec![OrderShipped { number: 1 }; 1500];
    for _ in 0..2 {
        let tx = shop.db.connection.begin().await.unwrap();
        let _ = tokio::join!(
            shop.bus.publish_all(&tx, &events),
            tx.execute_unprepared("ROLLBACK")
        );
        let delayed = outbox::PublishOptions::new().delay(Duration::from_secs(60));
        shop.bus
            .publish_with(&tx, &events[0], delayed)
            .await
            .unwrap_err();
        assert_eq!(
            shop.count("outbox_event").await + shop.count("outbox_held").await,
            0
        );
    }
}

test_on!(nothing_is_published_beside_the_end_of_a_transaction: mariadb, mysql);
