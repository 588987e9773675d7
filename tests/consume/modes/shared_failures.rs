//! Single messages that share a transaction: what happens to one of them leaves the others alone.

use outbox::handlers;
use outbox_tests::{Database, TestDatabase, test_on};

use crate::support::shop::{Script, Shop, numbers, shipping};

/// A shop with so many orders in the stream, so that there is always one that waits.
async fn with_orders(db: TestDatabase, count: i64) -> Shop {
    let shop = Shop::open(db).await;
    let relay = shop.relay();
    let tx = shop.bus.begin().await.unwrap();
    for number in 1..=count {
        Shop::write_order(&shop.bus, &tx, number, None)
            .await
            .unwrap();
    }
    tx.commit().await.unwrap();
    shop.await_published(1..=count).await;
    relay.stop().await;
    shop
}

/// Transactions with several messages change the same rows in different orders. They neither wait for each other for long
/// nor spend attempts.
async fn hot_rows_spend_no_attempts(kind: Database) {
    let shop = with_orders(kind.fresh().await, 300).await;
    let run = async |sql: &str| {
        sea_orm::ConnectionTrait::execute_unprepared(&shop.db.connection, sql)
            .await
            .unwrap();
    };
    run("CREATE TABLE stock (item BIGINT PRIMARY KEY, sold BIGINT NOT NULL)").await;
    run("INSERT INTO stock VALUES (0, 0), (1, 0), (2, 0)").await;
    let consumer = handlers![sell]
        .messages_per_transaction(20)
        .concurrency(4)
        .options(|options| options.max_attempts(1));
    let consumer = shop.consumer(&Script::always_ship(), consumer);
    shop.await_settled("selling").await;
    consumer.stop().await;
    let sold = numbers(&shop.db.connection, "SELECT sold AS number FROM stock").await;
    assert_eq!(sold, [100, 100, 100], "{kind:?}");
    assert!(shop.dead_letters().await.is_empty(), "{kind:?}");
}

test_on!(hot_rows_spend_no_attempts: postgres, mariadb, mysql);

#[outbox::handler(consumer = "selling")]
async fn sell(
    order: crate::support::shop::OrderPlaced,
    tx: &sea_orm::DatabaseTransaction,
) -> Result<(), outbox::HandlerError> {
    let item = order.number * 7 % 3;
    let sql = format!("UPDATE stock SET sold = sold + 1 WHERE item = {item}");
    sea_orm::ConnectionTrait::execute_unprepared(tx, &sql).await?;
    Ok(())
}

/// Writes down which transaction handles an order.
#[outbox::handler(consumer = "counting")]
async fn count(
    _: crate::support::shop::OrderPlaced,
    tx: &sea_orm::DatabaseTransaction,
) -> Result<(), outbox::HandlerError> {
    let sql = "INSERT INTO effects (number) SELECT pg_current_xact_id()::text::bigint";
    sea_orm::ConnectionTrait::execute_unprepared(tx, sql).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_wait_share_a_transaction() {
    let shop = with_orders(Database::Postgres.fresh().await, 200).await;
    for (messages, transactions) in [(1, 200..=200), (20, 10..=40)] {
        // Each consumer gets all orders.
        let name = format!("counting-{messages}");
        let consumer = handlers![count].named(&name);
        let consumer = if messages > 1 {
            consumer.independent_of("counting-1")
        } else {
            consumer
        };
        let consumer = consumer.messages_per_transaction(messages);
        let consumer = shop.consumer(&Script::always_ship(), consumer);
        shop.await_settled(&name).await;
        consumer.stop().await;
        let sql = "SELECT COUNT(DISTINCT number) AS number FROM effects";
        let found = numbers(&shop.db.connection, sql).await[0];
        assert!(transactions.contains(&found), "{found} for {messages}");
        sea_orm::ConnectionTrait::execute_unprepared(&shop.db.connection, "DELETE FROM effects")
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_consumer_that_cannot_share_is_refused() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let runtime = shop.bus.runtime().broker(shop.broker.clone());
    let consumer = shipping().without_inbox().messages_per_transaction(5);
    let runtime = runtime.state(Script::always_ship()).consumer(consumer);
    let error = runtime.start().await.expect_err("it has no transaction");
    assert!(error.to_string().contains("shipping"), "{error}");
}
