//! R4, R6 and R8 for single messages that share a transaction: what happens to one of them leaves the others alone.

use std::{collections::BTreeMap, time::Duration};

use outbox::{Consumer, handlers};
use outbox_tests::{Database, TestDatabase, on_every_database, test_on};

use super::shop::{Act, OrderShipped, Script, Shop, numbers, ship, shipping};

fn sharing() -> Consumer {
    handlers![ship]
        .messages_per_transaction(20)
        .concurrency(2)
        .ack_wait(Duration::from_secs(2))
}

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

/// How often each order was announced as shipped.
async fn shipments(shop: &Shop) -> BTreeMap<i64, usize> {
    let relay = shop.relay();
    shop.await_empty("outbox").await;
    relay.stop().await;
    let mut shipments = BTreeMap::new();
    for message in shop.stream().await {
        if message.subject == "shop.orders.shipped" {
            let shipped: OrderShipped = serde_json::from_slice(&message.payload).unwrap();
            *shipments.entry(shipped.number).or_default() += 1;
        }
    }
    shipments
}

on_every_database! {
    async fn each_message_has_its_effect_once(db: TestDatabase) {
        let shop = with_orders(db, 200).await;
        let script = Script::always_ship();
        let consumer = shop.consumer(&script, sharing());
        shop.await_effects(1..=200).await;
        shop.await_settled("shipping").await;
        consumer.stop().await;
        assert!((1..=200).all(|number| script.starts(number) == 1));
        assert_eq!(shop.count("inbox").await, 200);
        assert_eq!(shipments(&shop).await, (1..=200).map(|number| (number, 1)).collect());
    }

    /// A message whose handler fails is handled again. Its neighbours are committed, and run once.
    async fn a_message_that_fails_leaves_its_neighbours_alone(db: TestDatabase) {
        let shop = with_orders(db, 150).await;
        let script = Script::new(|number, before| match (number % 15, before) {
            (2, 0 | 1) => Act::Fail,
            (4, 0 | 1) => Act::FailAfterTheEffect,
            (6, _) => Act::Reject,
            (8, 0) => Act::Panic,
            _ => Act::Ship,
        });
        let consumer = shop.consumer(&script, sharing());
        let effects = (1..=150).filter(|number| number % 15 != 6);
        shop.await_effects(effects.clone()).await;
        let letters = shop.await_dead_letters(10).await;
        shop.await_settled("shipping").await;
        consumer.stop().await;
        assert!(letters.iter().all(|letter| letter.reason == "rejected"));
        assert!((1..=150).filter(|number| ![2, 4, 6, 8].contains(&(number % 15))).all(|number| script.starts(number) == 1));
        assert_eq!(shipments(&shop).await, effects.map(|number| (number, 1)).collect());
    }

    /// A handler ends the transaction of all, in three ways. Each message still has its effect and its event once.
    async fn a_handler_that_ends_the_transaction_harms_nobody_else(db: TestDatabase) {
        let kind = db.kind;
        let shop = with_orders(db, 150).await;
        let script = Script::new(move |number, before| match (number % 30, before) {
            (4, 0) => Act::FailAfterTheEffect,
            (10, _) => Act::CommitItself,
            (18, 0) => Act::BreakTheTransaction,
            (26, 0) if kind != Database::Sqlite => Act::KillTheConnection,
            _ => Act::Ship,
        });
        let consumer = shop.consumer(&script, sharing());
        shop.await_effects(1..=150).await;
        let letters = shop.await_dead_letters(5).await;
        shop.await_settled("shipping").await;
        consumer.stop().await;
        assert!(letters.iter().all(|letter| letter.reason == "transaction-ended"));
        assert_eq!(shipments(&shop).await, (1..=150).map(|number| (number, 1)).collect());
    }

    /// A handler that hangs is stopped by its time-out, and the others are handled one by one.
    async fn a_message_that_hangs_stops_its_neighbours_for_one_time_out(db: TestDatabase) {
        let shop = with_orders(db, 20).await;
        let script = Script::new(|number, before| match (number, before) {
            (7, 0) => Act::Hang,
            _ => Act::Ship,
        });
        let consumer = sharing().options(|options| options.timeout(Duration::from_secs(2)).max_attempts(1));
        let consumer = shop.consumer(&script, consumer);
        shop.await_effects(1..=20).await;
        consumer.stop().await;
        assert!(shop.dead_letters().await.is_empty(), "no attempt was spent");
    }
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
    order: super::shop::OrderPlaced,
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
    _: super::shop::OrderPlaced,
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
        let consumer = handlers![count].messages_per_transaction(messages);
        let consumer = shop.consumer(&Script::always_ship(), consumer);
        shop.await_settled("counting").await;
        consumer.stop().await;
        let sql = "SELECT COUNT(DISTINCT number) AS number FROM effects";
        let found = numbers(&shop.db.connection, sql).await[0];
        assert!(transactions.contains(&found), "{found} for {messages}");
        for sql in ["DELETE FROM effects", "DELETE FROM inbox"] {
            sea_orm::ConnectionTrait::execute_unprepared(&shop.db.connection, sql)
                .await
                .unwrap();
        }
        let jetstream = shop.nats.nats().jetstream().await;
        let stream = jetstream.get_stream("SHOP").await.unwrap();
        stream.delete_consumer("counting").await.unwrap();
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
