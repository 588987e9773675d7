//! Transactions that have waited for each other publish the events of a key in the order of their commits.

use std::sync::Arc;

use outbox::{
    BoxError, Bus, Context, IntegrationEvent, State, Transaction, error::StoreErrorKind, handler,
    handlers, testing::Test,
};
use outbox_tests::{Database, TestDatabase, chain, eventually, of_database, on_databases};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::support::shop::{DEADLINE, numbers};

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.prices.changed", key = product)]
struct PriceChanged {
    product: i64,
    price: i64,
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.prices.requested")]
struct SetPrice(i64);

const fn changed(price: i64) -> PriceChanged {
    PriceChanged { product: 1, price }
}

fn update(price: i64) -> String {
    format!("UPDATE product SET price = {price}")
}

async fn open(db: &TestDatabase) -> Test {
    let create = "CREATE TABLE product (price BIGINT); INSERT INTO product VALUES (0)";
    db.connection.execute_unprepared(create).await.unwrap();
    Test::new(db.connection.clone()).await.unwrap()
}

/// Publishes and then updates, as the transaction that it overtakes does.
async fn overtake(bus: &Bus, price: i64) {
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &changed(price)).await.unwrap();
    update_and_commit(tx, price).await;
}

async fn update_and_commit(tx: Transaction, price: i64) {
    tx.execute_unprepared(&update(price)).await.unwrap();
    tx.commit().await.unwrap();
}

/// Returns the INSERT with which a trigger would publish.
fn by_sql(bus: &Bus, kind: Database, price: i64) -> String {
    let id = match kind {
        Database::Postgres => "gen_random_uuid()",
        _ => "UNHEX(REPLACE(UUID(), '-', ''))",
    };
    format!(
        r#"INSERT INTO {}outbox_event (message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at)
           VALUES ({id}, '{1}', 1, '{1}', '1', 'ce-source: test', '{{"product":1,"price":{price}}}', now())"#,
        bus.store().table_prefix(),
        PriceChanged::TYPE
    )
}

async fn published_prices(test: &Test) -> Vec<i64> {
    test.settle().await.unwrap();
    let events = test.published::<PriceChanged>().await.unwrap();
    Vec::from_iter(events.iter().map(|event| event.price))
}

/// Starts a relay, which reads all events together. The last event must have the row's price.
async fn assert_published(db: &TestDatabase, test: &Test, expected: &[i64]) {
    let running = test.bus().runtime().start().await.unwrap();
    assert_eq!(published_prices(test).await, expected);
    let price = numbers(&db.connection, "SELECT price AS number FROM product").await;
    assert_eq!(price.last(), expected.last());
    running.stop().await.unwrap();
}

#[derive(Default)]
struct Gate {
    has_published: Notify,
    may_update: Notify,
}

impl Gate {
    async fn pass(&self) {
        self.has_published.notify_one();
        self.may_update.notified().await;
    }
}

#[handler(consumer = "prices")]
async fn set_price(
    SetPrice(price): SetPrice,
    tx: &DatabaseTransaction,
    cx: Context,
    gate: State<Arc<Gate>>,
) -> Result<(), BoxError> {
    cx.publish(tx, &changed(price)).await?;
    gate.pass().await;
    tx.execute_unprepared(&update(price)).await?;
    Ok(())
}

mod of_sqlx {
    outbox_tests::per_database! {
        use super::super::*;
        use sqlx::{AssertSqlSafe, Executor};

        /// Publishes `price` through outbox's transaction and the next price through sqlx's, and is overtaken after each.
        pub(crate) async fn be_overtaken(bus: &Bus, price: i64) {
            for (price, is_lent) in [(price, false), (price + 1, true)] {
                let mut tx = bus.begin_sqlx::<Db>().await.unwrap();
                if is_lent {
                    bus.publish(&mut *tx, &changed(price)).await.unwrap();
                } else {
                    bus.publish(&mut tx, &changed(price)).await.unwrap();
                }
                overtake(bus, -price).await;
                tx.execute(AssertSqlSafe(update(price))).await.unwrap();
                tx.commit().await.unwrap();
            }
        }

        #[handler(consumer = "prices")]
        async fn set_price(
            SetPrice(price): SetPrice,
            tx: &mut sqlx::Transaction<'_, Db>,
            cx: Context,
            gate: State<Arc<Gate>>,
        ) -> Result<(), BoxError> {
            cx.publish(&mut *tx, &changed(price)).await?;
            gate.pass().await;
            tx.execute(AssertSqlSafe(update(price))).await?;
            Ok(())
        }

        pub(crate) fn consumer() -> outbox::Consumer {
            handlers![set_price]
        }
    }
}

async fn assert_handler_is_ordered(db: &TestDatabase, consumer: outbox::Consumer) {
    let test = open(db).await;
    let bus = test.bus();
    let gate = Arc::<Gate>::default();
    let runtime = bus.runtime().without_relay().state(Arc::clone(&gate));
    let consuming = runtime.consumer(consumer).start().await.unwrap();
    let relay = bus.runtime().start().await.unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &SetPrice(1)).await.unwrap();
    tx.commit().await.unwrap();
    gate.has_published.notified().await;
    relay.stop().await.unwrap();
    overtake(bus, 2).await;
    gate.may_update.notify_one();
    consuming.stop().await.unwrap();
    assert_published(db, &test, &[2, 1]).await;
}

on_databases! { [postgres, mariadb, mysql]
    async fn an_overtaken_transaction_publishes_after_the_other(db: TestDatabase) {
        let test = open(&db).await;
        let bus = test.bus();
        let tx = bus.begin().await.unwrap();
        bus.publish(&tx, &changed(1)).await.unwrap();
        bus.publish_all(&tx, &[changed(2), changed(3)]).await.unwrap();
        overtake(bus, -1).await;
        update_and_commit(tx, 3).await;
        of_database!(db.kind, of_sqlx, be_overtaken(bus, 4).await);
        assert_published(&db, &test, &[-1, 1, 2, 3, -4, 4, -5, 5]).await;
    }

    async fn events_of_lent_and_nested_transactions_have_the_order_of_the_commits(db: TestDatabase) {
        let test = open(&db).await;
        let bus = test.bus();
        let first = bus.begin().await.unwrap();
        let second = bus.begin().await.unwrap();
        bus.publish(&first, &changed(1)).await.unwrap();
        let nested = first.begin().await.unwrap();
        bus.publish(&nested, &changed(2)).await.unwrap();
        nested.commit().await.unwrap();
        bus.publish(&*second, &changed(-1)).await.unwrap();
        bus.publish_checked(&first, &changed(3)).await.unwrap();
        let store = outbox::SeaOrm::builder(db.connection.clone()).prefix(bus.store().table_prefix());
        let second_bus = Bus::new("test", store.build().unwrap());
        second_bus.publish(&*first, &changed(4)).await.unwrap();
        bus.publish_checked(&second, &changed(-2)).await.unwrap();
        update_and_commit(second, -2).await;
        let nested = first.begin().await.unwrap();
        bus.publish(&nested, &changed(9)).await.unwrap();
        nested.rollback().await.unwrap();
        update_and_commit(first, 4).await;
        assert_published(&db, &test, &[-1, -2, 1, 2, 3, 4]).await;
    }

    async fn events_of_sql_keep_their_place_in_their_transactions(db: TestDatabase) {
        let test = open(&db).await;
        let bus = test.bus();
        let tx = bus.begin().await.unwrap();
        bus.publish(&tx, &changed(1)).await.unwrap();
        tx.execute_unprepared(&by_sql(bus, db.kind, 2)).await.unwrap();
        bus.publish(&tx, &changed(3)).await.unwrap();
        db.connection.execute_unprepared(&by_sql(bus, db.kind, -1)).await.unwrap();
        let with_service = by_sql(bus, db.kind, 4).replace("occurred_at)", "occurred_at, service)").replace("now())", "now(), 'test')");
        tx.execute_unprepared(&with_service).await.unwrap();
        update_and_commit(tx, 4).await;
        assert_published(&db, &test, &[-1, 1, 2, 3, 4]).await;
    }

    async fn an_overtaken_handler_publishes_after_the_other_transaction(db: TestDatabase) {
        assert_handler_is_ordered(&db, handlers![set_price]).await;
    }

    async fn an_overtaken_handler_of_sqlx_publishes_after_the_other_transaction(db: TestDatabase) {
        assert_handler_is_ordered(&db, of_database!(db.kind, of_sqlx, consumer())).await;
    }

    async fn a_running_relay_publishes_renumbered_events_once_and_in_order(db: TestDatabase) {
        let test = open(&db).await;
        let bus = test.bus();
        let running = bus.runtime().start().await.unwrap();
        let mut expected = Vec::new();
        for price in 1..=10 {
            let tx = bus.begin().await.unwrap();
            bus.publish(&tx, &changed(price)).await.unwrap();
            // This transaction is not renumbered, so the relay can take its event from memory.
            let other = bus.begin().await.unwrap();
            other.execute_unprepared(&update(-price)).await.unwrap();
            bus.publish(&other, &changed(-price)).await.unwrap();
            other.commit().await.unwrap();
            update_and_commit(tx, price).await;
            expected.extend([-price, price]);
        }
        assert_eq!(published_prices(&test).await, expected);
        let count = format!("SELECT COUNT(*) AS number FROM {}outbox_stream_message", bus.store().table_prefix());
        assert_eq!(numbers(&db.connection, &count).await, [20], "each once");
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_may_only_insert_and_a_triggers_event_keep_the_order() {
    let db = Database::Postgres.fresh().await;
    let test = open(&db).await;
    let bus = test.bus();
    let table = format!("{}outbox_event", bus.store().table_prefix());
    let role = format!("writer_{}", uuid::Uuid::new_v4().simple());
    let grant = format!(
        "CREATE ROLE {role}; GRANT INSERT ON {table} TO {role}; GRANT UPDATE ON product TO {role}"
    );
    db.connection.execute_unprepared(&grant).await.unwrap();

    let tx = bus.begin().await.unwrap();
    tx.execute_unprepared(&format!("SET LOCAL ROLE {role}"))
        .await
        .unwrap();
    bus.publish(&tx, &changed(1)).await.unwrap();
    tx.execute_unprepared(&by_sql(bus, db.kind, 2))
        .await
        .unwrap();
    overtake(bus, -1).await;
    update_and_commit(tx, 2).await;
    assert_published(&db, &test, &[-1, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_search_path_keeps_the_order() {
    let db = Database::Postgres.fresh().await;
    let test = open(&db).await;
    let bus = test.bus();
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &changed(1)).await.unwrap();
    overtake(bus, -1).await;
    let leave = format!("{}; SET LOCAL search_path = tenant", update(1));
    tx.execute_unprepared(&leave).await.unwrap();
    tx.commit().await.unwrap();
    assert_published(&db, &test, &[-1, 1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_in_a_deferred_trigger_keeps_the_order() {
    let db = Database::Postgres.fresh().await;
    let test = open(&db).await;
    let bus = test.bus();
    let create = "CREATE TABLE offer (price BIGINT UNIQUE DEFERRABLE INITIALLY DEFERRED);
        CREATE FUNCTION accept() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE product SET price = NEW.price; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER accept AFTER INSERT ON offer INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION accept()";
    db.connection.execute_unprepared(create).await.unwrap();
    let offer = async || {
        let tx = bus.begin().await.unwrap();
        bus.publish(&tx, &changed(1)).await.unwrap();
        let insert = "INSERT INTO offer VALUES (1)";
        tx.execute_unprepared(insert).await.unwrap();
        tx.commit().await
    };

    let other = bus.begin().await.unwrap();
    other.execute_unprepared(&update(-1)).await.unwrap();
    let overtaking = async {
        let waiting = "SELECT COUNT(*) AS number FROM pg_stat_activity \
                       WHERE datname = current_database() AND wait_event = 'transactionid'";
        let waits = async || numbers(&db.connection, waiting).await == [1];
        eventually("the trigger waits", DEADLINE, waits).await;
        bus.publish(&other, &changed(-1)).await.unwrap();
        other.commit().await.unwrap();
    };
    tokio::join!(offer(), overtaking).0.unwrap();
    let refused = offer().await.unwrap_err();
    assert!(chain(&refused).contains("offer_price_key"), "{refused}");
    assert_ne!(refused.kind(), StoreErrorKind::TransactionLost);
    assert_published(&db, &test, &[-1, 1]).await;
}
