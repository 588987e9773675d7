//! The publisher's side: only committed events are published.

use std::time::Duration;

use outbox::{
    BoxError, Bus, Context, HandlerError, IntegrationEvent, PublishOptions, SeaOrm, State,
    Transaction,
    error::{PublishErrorKind, StoreErrorKind},
    handler, handlers,
};
use outbox_tests::Operate;
use outbox_tests::{
    Database, NatsConfig, NatsServer, TestDatabase, eventually, on_every_database, test_on,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};

use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, numbers};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.labels.drawn")]
struct LabelDrawn {
    image: String,
}

/// Its effect is the size of the image.
#[handler(consumer = "labels", max_attempts = 1)]
async fn print_label(
    label: LabelDrawn,
    tx: &DatabaseTransaction,
    script: State<Script>,
) -> Result<(), HandlerError> {
    if script.start(0) == Act::Reject {
        return Err(HandlerError::reject("the printer is out of paper"));
    }
    let insert = format!(
        "INSERT INTO effects (number) VALUES ({})",
        label.image.len()
    );
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

/// Publishes a label in a savepoint that it rolls back, and another one afterwards.
#[handler(consumer = "drafts")]
async fn draw_twice(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let draft = tx.begin().await?;
    cx.publish(
        tx,
        &LabelDrawn {
            image: format!("draft {}", order.number),
        },
    )
    .await?;
    draft.rollback().await?;
    cx.publish(
        tx,
        &LabelDrawn {
            image: format!("label {}", order.number),
        },
    )
    .await?;
    Ok(())
}

fn event(number: i64) -> OrderPlaced {
    OrderPlaced {
        number,
        customer: None,
    }
}

on_every_database! {
    /// No event is published, however a transaction ends without a commit.
    async fn an_event_of_a_transaction_that_rolled_back_is_never_published(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let db = &shop.db.connection;

        let tx = db.begin().await.unwrap();
        shop.order_in(&tx, 1, None).await;
        tx.rollback().await.unwrap();

        let tx = db.begin().await.unwrap();
        shop.order_in(&tx, 2, None).await;
        drop(tx);

        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish(&tx, &event(3)).await.unwrap();
        tx.rollback().await.unwrap();

        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish(&tx, &event(4)).await.unwrap();
        drop(tx);

        let changed_its_mind = async |tx: &Transaction| -> Result<(), BoxError> {
            shop.bus.publish(tx, &event(5)).await?;
            Err("changed my mind".into())
        };
        shop.bus.transaction(changed_its_mind).await.expect_err("it failed");

        shop.order(6).await;
        shop.await_published([6]).await;
        shop.await_empty("outbox_event").await;
        relay.stop().await;
        assert_eq!(shop.published().await, [6]);
    }

    /// A raised limit holds on the whole way, dead letter and replay included.
    async fn an_event_above_the_default_limit_goes_all_the_way_where_it_is_raised(db: TestDatabase) {
        const SIZE: usize = 5_000_000;
        let nats = NatsServer::start_with(NatsConfig::default().max_payload(8 * 1024 * 1024)).await;
        let mut shop = Shop::open_with(db, nats).await;
        let label = LabelDrawn { image: "x".repeat(SIZE) };
        let tx = shop.db.connection.begin().await.unwrap();
        let error = shop.bus.publish(&tx, &label).await.expect_err("too large");
        assert_eq!(error.kind(), PublishErrorKind::TooLarge, "{error}");
        tx.rollback().await.unwrap();

        let store = SeaOrm::new(shop.db.connection.clone());
        shop.bus = Bus::builder("shop", store).max_message_bytes(6 * 1024 * 1024).build();
        let tx = shop.db.connection.begin().await.unwrap();
        shop.bus.publish(&tx, &label).await.unwrap();
        let larger = LabelDrawn { image: "x".repeat(6 * 1024 * 1024) };
        let error = shop.bus.publish(&tx, &larger).await.expect_err("too large");
        assert_eq!(error.kind(), PublishErrorKind::TooLarge, "{error}");
        tx.commit().await.unwrap();

        let script = Script::new(|_, before| if before == 0 { Act::Reject } else { Act::Ship });
        let relay = shop.relay();
        let consumer = shop.consumer_with(&script, handlers![print_label], Duration::from_secs(20));
        let dead = shop.await_dead_letters(1).await;
        assert_eq!(dead[0].reason, "rejected", "{dead:?}");
        assert!(dead[0].size > SIZE, "{dead:?}");
        assert!(shop.bus.admin().broker(shop.broker.clone()).replay(dead[0].id).await.unwrap());
        shop.await_effects([SIZE as i64]).await;
        shop.await_empty("outbox_event").await;
        shop.await_empty("outbox_held").await;
        consumer.stop().await;
        relay.stop().await;
    }

    /// The event of a savepoint that rolled back is not published.
    async fn an_event_of_a_savepoint_that_rolled_back_is_never_published(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let db = &shop.db.connection;

        let tx = db.begin().await.unwrap();
        shop.order_in(&tx, 1, None).await;
        let savepoint = tx.begin().await.unwrap();
        shop.order_in(&savepoint, 2, None).await;
        savepoint.rollback().await.unwrap();
        let savepoint = tx.begin().await.unwrap();
        shop.order_in(&savepoint, 3, None).await;
        savepoint.commit().await.unwrap();
        let savepoint = tx.begin().await.unwrap();
        shop.order_in(&savepoint, 4, None).await;
        drop(savepoint);
        tx.commit().await.unwrap();

        // The same in a transaction of the bus.
        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish(&tx, &event(5)).await.unwrap();
        let savepoint = tx.begin().await.unwrap();
        shop.bus.publish(&savepoint, &event(6)).await.unwrap();
        savepoint.rollback().await.unwrap();
        let savepoint = tx.begin().await.unwrap();
        shop.bus.publish(&savepoint, &event(7)).await.unwrap();
        savepoint.commit().await.unwrap();
        tx.commit().await.unwrap();

        // A released savepoint is rolled back with its transaction.
        let tx = db.begin().await.unwrap();
        shop.order_in(&tx, 8, None).await;
        let savepoint = tx.begin().await.unwrap();
        shop.order_in(&savepoint, 9, None).await;
        savepoint.commit().await.unwrap();
        tx.rollback().await.unwrap();

        let relay = shop.relay();
        shop.await_published([1, 3, 5, 7]).await;
        shop.await_empty("outbox_event").await;
        relay.stop().await;
        assert_eq!(shop.published().await, [1, 3, 5, 7]);
    }

    /// The same for savepoints in handlers.
    async fn an_event_of_a_handlers_savepoint_that_rolled_back_is_never_published(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let consumer = shop.consumer_with(&(), handlers![draw_twice], Duration::from_secs(20));
        shop.order(1).await;
        let labels = async || {
            let mut stream = shop.stream().await;
            stream.retain(|message| message.subject == "shop.labels.drawn");
            stream
        };
        eventually("a label", DEADLINE, async || !labels().await.is_empty()).await;
        shop.await_empty("outbox_event").await;
        consumer.stop().await;
        relay.stop().await;
        let labels = labels().await;
        assert_eq!(labels.len(), 1, "{labels:?}");
        assert_eq!(labels[0].payload, &br#"{"image":"label 1"}"#[..]);
    }

    /// Transactions are dropped again and again on few connections: one that is dropped comes back at once, rolled back.
    async fn dropped_transactions_give_their_connections_back(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let two = shop.db.connect(2).await;
        let bus = Bus::new("shop", SeaOrm::new(two.clone()));
        for round in 0..100 {
            let tx = two.begin().await.unwrap();
            Shop::write_order(&bus, &tx, round, None).await.unwrap();
            match round % 4 {
                0 => drop(tx),
                1 => tx.rollback().await.unwrap(),
                2 => {
                    let panicked = tokio::spawn(async move {
                        let _tx = tx;
                        panic!("as a handler of HTTP requests may");
                    });
                    assert!(panicked.await.unwrap_err().is_panic());
                }
                _ => {
                    tx.rollback().await.unwrap();
                    let tx = bus.begin().await.unwrap();
                    bus.publish(&tx, &event(round)).await.unwrap();
                }
            }
        }
        let tx = two.begin().await.unwrap();
        Shop::write_order(&bus, &tx, 1000, None).await.unwrap();
        tx.commit().await.unwrap();
        assert_eq!(shop.count("outbox_event").await, 1);
        let relay = shop.relay();
        shop.await_published([1000]).await;
        relay.stop().await;
    }

    /// One id twice is two rows, of which JetStream stores one; equal events without ids are two.
    async fn an_id_that_is_used_twice_harms_no_transaction(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let db = &shop.db.connection;
        let id = uuid::Uuid::new_v4();
        let tx = db.begin().await.unwrap();
        for number in [1, 2] {
            shop.bus.publish_with(&tx, &event(number), PublishOptions::new().id(id)).await.unwrap();
        }
        tx.commit().await.unwrap();
        let tx = db.begin().await.unwrap();
        shop.bus.publish_with(&tx, &event(3), PublishOptions::new().id(id)).await.unwrap();
        for _ in 0..2 {
            shop.bus.publish(&tx, &event(4)).await.unwrap();
        }
        tx.commit().await.unwrap();
        assert_eq!(shop.count("outbox_event").await, 5);
        let relay = shop.relay();
        shop.await_empty("outbox_event").await;
        // Also when the first row is gone.
        let tx = db.begin().await.unwrap();
        shop.bus.publish_with(&tx, &event(5), PublishOptions::new().id(id)).await.unwrap();
        tx.commit().await.unwrap();
        shop.order(6).await;
        shop.await_published(1..=6).await;
        shop.await_empty("outbox_event").await;
        relay.stop().await;
        assert_eq!(shop.stream().await.len(), 7, "four with the id, two equal ones, and the last");
        assert_eq!(shop.count("outbox_held").await, 0);
    }

    /// The commit of a transaction that the database has ended commits nothing and says so.
    async fn a_transaction_that_was_ended_commits_nothing_and_says_so(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish(&tx, &event(1)).await.unwrap();
        tx.execute_unprepared("ROLLBACK").await.unwrap();
        let error = tx.commit().await.unwrap_err();
        assert_eq!(error.kind(), StoreErrorKind::TransactionLost, "{error}");
        assert_eq!(shop.count("outbox_event").await, 0);
    }

    /// SeaORM's own commit reports success and commits nothing while a nested transaction is alive.
    async fn a_transaction_with_a_live_nested_one_says_so(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish(&tx, &event(1)).await.unwrap();
        let leaked = tx.begin().await.unwrap();
        let result = tx.commit().await;
        drop(leaked);
        let committed = shop.count("outbox_event").await;
        assert_eq!(committed, i64::from(result.is_ok()), "what was said and what was done differ: {result:?}");
    }

    /// Ids, headers and everything else arrive as they were published.
    async fn what_was_published_arrives_unchanged(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let id = uuid::Uuid::new_v4();
        let tx = shop.db.connection.begin().await.unwrap();
        let options = PublishOptions::new().id(id).header("tenant", "acme 🦀").correlation_id("c 1");
        let order = OrderPlaced { number: 1, customer: Some("Zoë \u{2028} 🦀 %".to_owned()) };
        shop.bus.publish_with(&tx, &order, options).await.unwrap();
        tx.commit().await.unwrap();
        shop.await_published([1]).await;
        relay.stop().await;
        let message = &shop.stream().await[0];
        let source = message.header("ce-source").unwrap();
        let parts = Vec::from_iter(message.header("Nats-Msg-Id").unwrap().split('/'));
        assert_eq!([parts[0], parts[1], parts[3]], [source, "shop.orders.placed", &id.to_string()]);
        assert_eq!(message.header("ce-id"), Some(id.to_string().as_str()));
        assert_eq!(message.header("ce-type"), Some("shop.orders.placed"));
        assert_eq!(message.header("ce-correlationid"), Some("c%201"));
        assert_eq!(message.header("ce-partitionkey"), Some("Zo%C3%AB%20%E2%80%A8%20%F0%9F%A6%80%20%25"));
        assert_eq!(message.header("tenant"), Some("acme 🦀"));
        assert_eq!(message.payload, serde_json::to_vec(&order).unwrap());
    }

    /// A delayed event goes out when it is due, not before.
    async fn a_delayed_event_is_published_when_it_is_due(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let began = std::time::Instant::now();
        let delay = std::time::Duration::from_millis(1500);
        let tx = shop.db.connection.begin().await.unwrap();
        shop.bus.publish_with(&tx, &event(1), PublishOptions::new().delay(delay)).await.unwrap();
        shop.bus.publish_with(&tx, &event(3), PublishOptions::new().delay(1000 * delay)).await.unwrap();
        shop.bus.publish(&tx, &event(2)).await.unwrap();
        tx.commit().await.unwrap();
        shop.await_published([1, 2]).await;
        assert!(began.elapsed() >= delay, "it went out after {:?}", began.elapsed());
        relay.stop().await;
        assert_eq!(numbers(&shop.db.connection, "SELECT COUNT(*) AS number FROM outbox_held").await, [1]);
    }
}

/// A deadlock ends the transaction of one of two. MySQL would commit what that one writes afterwards, statement by
/// statement.
async fn publishing_after_an_ignored_deadlock_is_refused(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    for number in [1, 2] {
        let insert = format!("INSERT INTO effects (number) VALUES ({number})");
        shop.db
            .connection
            .execute_unprepared(&insert)
            .await
            .unwrap();
    }
    // Without an index, MariaDB locks all rows.
    let index = "CREATE INDEX effects_number ON effects (number)";
    shop.db.connection.execute_unprepared(index).await.unwrap();
    let lock = async |tx: &Transaction, number: i64| {
        let lock = format!("UPDATE effects SET number = number WHERE number = {number}");
        tx.execute_unprepared(&lock).await.is_ok()
    };
    let (first, second) = (
        shop.bus.begin().await.unwrap(),
        shop.bus.begin().await.unwrap(),
    );
    assert!(lock(&first, 1).await && lock(&second, 2).await);
    let locked = tokio::join!(lock(&first, 2), lock(&second, 1));
    let (lives, ended) = match locked {
        (true, false) => (first, second),
        (false, true) => (second, first),
        _ => panic!("{locked:?}"),
    };
    shop.bus.publish(&lives, &event(1)).await.unwrap();
    let error = shop
        .bus
        .publish(&ended, &event(2))
        .await
        .expect_err("it has ended");
    assert_eq!(error.kind(), PublishErrorKind::Store, "{error}");
    let insert = "INSERT INTO orders (number) VALUES (2)";
    ended
        .execute_unprepared(insert)
        .await
        .expect_err("it has ended");
    ended.commit().await.expect_err("it has ended");
    lives.commit().await.unwrap();
    assert_eq!(
        (shop.count("outbox_event").await, shop.count("orders").await),
        (1, 0)
    );
}

test_on!(publishing_after_an_ignored_deadlock_is_refused: postgres, mariadb, mysql);

/// An event whose future is not awaited is not written, so a unit test does not see it.
#[tokio::test]
async fn a_unit_test_notices_a_forgotten_await() {
    let db = Database::Sqlite.fresh().await;
    let tx = db.connection.begin().await.unwrap();
    let cx = Context::test();
    drop(cx.publish(&tx, &event(1)));
    assert!(cx.published::<OrderPlaced>().is_empty());
    cx.publish(&tx, &event(2)).await.unwrap();
    assert_eq!(cx.published::<OrderPlaced>().len(), 1);
}

/// The events need three INSERTs, which together take longer than the time-out.
#[tokio::test]
async fn the_statement_timeout_applies_to_each_insert_of_many_events() {
    const EVENTS: i64 = 10_001;
    let db = Database::Postgres.fresh().await;
    let store = SeaOrm::builder(db.connection.clone()).statement_timeout(Duration::from_secs(10));
    let bus = Bus::new("shop", store.build().unwrap());
    bus.migrate().await.unwrap();
    let slow_inserts = "
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(3.5); RETURN NULL; END';
        CREATE TRIGGER slow AFTER INSERT ON outbox_event FOR EACH STATEMENT EXECUTE FUNCTION slow()";
    db.connection
        .execute_unprepared(slow_inserts)
        .await
        .unwrap();
    let labels = Vec::from_iter((0..EVENTS).map(|number| LabelDrawn {
        image: number.to_string(),
    }));

    let tx = bus.begin().await.unwrap();
    bus.publish_all(&tx, &labels).await.unwrap();
    tx.commit().await.unwrap();

    let count = "SELECT COUNT(*) AS number FROM outbox_event";
    assert_eq!(numbers(&db.connection, count).await, [EVENTS]);
}
