//! Procedures of the documentation, step by step. The first modules contain the code of the guide.

use std::{assert_matches, fs, ops::Range};

use outbox::{
    Bus, Consumer, HandlerError, IntegrationEvent, PublishOptions, Running, SeaOrm,
    admin::MessageFilter, error::RuntimeError, handler, handlers,
};
use outbox_tests::{Database, NatsServer, TestDatabase, WorkDir, eventually, read_stream};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use crate::{
    admin::command_line::{Cli, run},
    support::{
        quotes::not_quoted,
        shop::{DEADLINE, OrderPlaced, Shop, connect, numbers},
    },
};

#[rustfmt::skip]
mod several_brokers {
    use outbox::{BoxError, Bus, JetStream, Running, SeaOrm};
    use sea_orm::DatabaseConnection;

    pub(super) async fn start(db: DatabaseConnection, own: JetStream, partner: JetStream) -> Result<Running, BoxError> {
        let store = SeaOrm::builder(db).target("partner").build()?;
        let bus = Bus::builder("shop", store).route("shop.orders.>", ["default", "partner"]).build();
        bus.migrate().await?;
        Ok(bus.runtime().broker(own).target("partner", partner).start().await?)
    }
}

#[rustfmt::skip]
mod to_the_database {
    use outbox::{BoxError, Bus, Consumer, JetStream, Running};

    pub(super) async fn start(bus: &Bus, nats: JetStream, consumer: fn() -> Consumer) -> Result<(Running, Running), BoxError> {
        let rest = bus.runtime().broker(nats).without_relay().consumer(consumer()).start().await?;
        let running = bus.runtime().replaces_broker("nats").consumer(consumer()).start().await?; // from the database
        Ok((running, rest)) // wait with `running.serve(..)`, then call `rest.stop()`
    }
}

#[test]
fn the_guide_shows_the_tested_code() {
    let page = include_str!("../../docs/brokers/choose.md");
    assert_eq!(not_quoted(page, include_str!("procedures.rs")), [""; 0]);
}

async fn write_effect(tx: &DatabaseTransaction, number: i64) -> Result<(), HandlerError> {
    tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES ({number})"))
        .await?;
    Ok(())
}

#[handler(consumer = "shipping")]
pub(crate) async fn record(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    write_effect(tx, order.number).await
}

/// The consumer of a second service, with the same name. Its effects are negative.
#[handler(consumer = "shipping")]
async fn record_negated(order: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    write_effect(tx, -order.number).await
}

pub(crate) async fn with_effects(kind: Database) -> TestDatabase {
    let db = kind.fresh().await;
    let effects = "CREATE TABLE effects (number BIGINT NOT NULL)";
    db.connection.execute_unprepared(effects).await.unwrap();
    db
}

pub(crate) async fn order(bus: &Bus, numbers: Range<i64>) {
    let tx = bus.begin().await.unwrap();
    let events: Vec<_> = numbers
        .map(|number| OrderPlaced {
            number,
            customer: None,
        })
        .collect();
    bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
}

pub(crate) async fn await_effects(db: &TestDatabase, expected: impl IntoIterator<Item = i64>) {
    let expected = Vec::from_iter(expected);
    eventually("exactly the expected effects", DEADLINE, async || {
        let found = numbers(&db.connection, "SELECT number FROM effects ORDER BY number").await;
        if found == expected {
            Ok(())
        } else {
            Err(format!("{found:?}, expected {expected:?}"))
        }
    })
    .await;
}

/// A new process of a service with NATS.
async fn start(bus: &Bus, nats: &NatsServer, consumer: Consumer) -> Running {
    let runtime = bus.runtime().broker(connect(nats).await);
    runtime.consumer(consumer).start().await.unwrap()
}

/// From NATS to the database. The stopped service has messages left in NATS.
#[tokio::test(flavor = "multi_thread")]
async fn two_services_in_one_database_change_their_broker() {
    let (db, nats) = (
        with_effects(Database::Postgres).await,
        NatsServer::start().await,
    );
    let [shop, billing] = ["shop", "billing"].map(|name| Bus::new(name, db.connection.clone()));
    shop.migrate().await.unwrap();
    let old_shop = start(&shop, &nats, handlers![record]).await;
    let old_billing = start(&billing, &nats, handlers![record_negated]).await;
    order(&shop, 1..3).await;
    await_effects(&db, [-2, -1, 1, 2]).await;

    old_billing.stop().await.unwrap();
    order(&shop, 3..4).await;
    await_effects(&db, [-2, -1, 1, 2, 3]).await;
    let refused = shop.runtime().start().await.unwrap_err();
    assert_matches!(refused, RuntimeError::BrokerConflict { .. });
    let said = run(&db.url, None, "forget --service billing").await;
    assert!(said.contains("is forgotten"), "{said}");

    let new_shop = to_the_database::start(&shop, connect(&nats).await, || handlers![record]);
    let new_shop = new_shop.await.unwrap();
    old_shop.stop().await.unwrap();
    order(&shop, 4..5).await;
    await_effects(&db, [-2, -1, 1, 2, 3, 4]).await;
    let new_billing =
        to_the_database::start(&billing, connect(&nats).await, || handlers![record_negated]);
    let new_billing = new_billing.await.unwrap();
    await_effects(&db, [-4, -3, -2, -1, 1, 2, 3, 4]).await;

    for (service, rest) in [("shop", new_shop.1), ("billing", new_billing.1)] {
        eventually("nothing is left in NATS", DEADLINE, async || {
            let consumers = format!("consumers --service {service}");
            let shipping = Cli::new(&db.url).json(&consumers, 0).await.remove(0);
            let progress = &shipping["progress"];
            if progress["pending"] == 0 && progress["ack_pending"] == 0 {
                Ok(())
            } else {
                Err(shipping.to_string())
            }
        })
        .await;
        rest.stop().await.unwrap();
    }
    order(&shop, 5..6).await;
    await_effects(&db, (-5..=5).filter(|number| *number != 0)).await;
    new_shop.0.stop().await.unwrap();
    new_billing.0.stop().await.unwrap();
}

/// The backup of SQLite has an event that is published later, and lacks later effects. It is restored under another name.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_is_restored_from_a_backup() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let running = start(&shop.bus, &shop.nats, handlers![record]).await;
    order(&shop.bus, 1..3).await;
    shop.await_effects(1..3).await;
    running.stop().await.unwrap();
    order(&shop.bus, 3..4).await;
    let folder = WorkDir::new("backup");
    let [backup, file] = ["backup.db", "restored.db"].map(|name| folder.path().join(name));
    let vacuum = format!("VACUUM INTO '{}'", backup.display());
    shop.db
        .connection
        .execute_unprepared(&vacuum)
        .await
        .unwrap();
    let running = start(&shop.bus, &shop.nats, handlers![record]).await;
    order(&shop.bus, 4..6).await;
    shop.await_effects(1..6).await;
    running.stop().await.unwrap();

    fs::copy(backup, &file).unwrap();
    let db = TestDatabase::on(Database::Sqlite, format!("sqlite://{}", file.display())).await;
    await_effects(&db, 1..3).await;
    let stream = shop.nats.nats().jetstream().await.get_stream("SHOP").await;
    stream
        .unwrap()
        .delete_consumer("shop_shipping")
        .await
        .unwrap();
    let said = run(
        &db.url,
        Some(shop.nats.nats().url()),
        "take-over --service shop",
    )
    .await;
    assert!(said.contains("OUTBOX_DLQ_shop"), "{said}");
    let bus = Bus::new("shop", db.connection.clone());
    let running = start(&bus, &shop.nats, handlers![record]).await;
    order(&bus, 6..7).await;
    await_effects(&db, 1..7).await;
    shop.await_settled("shipping").await;
    await_effects(&db, 1..7).await;
    running.stop().await.unwrap();
}

/// Commits before it has changed anything, or after it has.
#[handler(consumer = "shipping")]
async fn commit_early(order: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    if order.number == 2 {
        write_effect(tx, order.number).await?;
    }
    tx.execute_unprepared("COMMIT").await?;
    Ok(())
}

/// The message without changes is replayed. The other one is discarded, and a copy of it has no effect.
#[tokio::test(flavor = "multi_thread")]
async fn ended_transactions_are_repaired() {
    let db = with_effects(Database::Sqlite).await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let publish = async |number, id| {
        let tx = bus.begin().await.unwrap();
        let event = OrderPlaced {
            number,
            customer: None,
        };
        bus.publish_with(&tx, &event, PublishOptions::new().id(id))
            .await
            .unwrap();
        tx.commit().await.unwrap();
    };
    let ids = [uuid::Uuid::now_v7(), uuid::Uuid::now_v7()];
    publish(1, ids[0]).await;
    publish(2, ids[1]).await;
    let broken = bus
        .runtime()
        .consumer(handlers![commit_early])
        .start()
        .await
        .unwrap();
    let admin = bus.admin();
    let dead = async || admin.dead_letters(&MessageFilter::default()).await.unwrap();
    eventually("two dead letters", DEADLINE, async || {
        dead().await.len() == 2
    })
    .await;
    broken.stop().await.unwrap();

    let fixed = bus
        .runtime()
        .consumer(handlers![record].concurrency(1))
        .start()
        .await
        .unwrap();
    await_effects(&db, [2]).await;
    for letter in dead().await {
        assert_eq!(letter.reason, "transaction-ended");
        let verb = if letter.message_id == Some(ids[0]) {
            let delete = format!(
                "DELETE FROM outbox_inbox WHERE unfinished = 1 AND message_id = X'{}'",
                ids[0].simple()
            );
            let tx = bus.begin().await.unwrap();
            tx.execute_unprepared(&delete).await.unwrap();
            tx.commit().await.unwrap();
            "replay"
        } else {
            "discard"
        };
        let said = run(&db.url, None, &format!("dead {verb} {}", letter.id)).await;
        assert!(said.contains(&format!("{verb}ed")), "{said}");
    }
    publish(2, ids[1]).await;
    order(&bus, 3..4).await;
    await_effects(&db, 1..4).await;
    eventually("no message is left", DEADLINE, async || {
        let left = "SELECT seq AS number FROM outbox_queue_claim";
        numbers(&db.connection, left).await.is_empty()
    })
    .await;
    assert_eq!(dead().await, []);
    fixed.stop().await.unwrap();
}

/// The target `analytics` is added, and replaced by `partner`, whose last version is the code of the guide.
#[tokio::test(flavor = "multi_thread")]
async fn a_target_is_added_renamed_and_removed() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let other = NatsServer::start().await;
    let broker = connect(&other).await;
    let version = |targets: &[&str], route: &[&str]| {
        let store = SeaOrm::builder(shop.db.connection.clone());
        let store = targets
            .iter()
            .fold(store, |store, target| store.target(*target));
        Bus::builder("shop", store.build().unwrap())
            .route("shop.orders.>", route.iter().copied())
            .build()
    };
    let deploy = async |targets: &[&str], route: &[&str]| {
        let bus = version(targets, route);
        bus.migrate().await.unwrap();
        let runtime = bus.runtime().broker(shop.broker.clone());
        let runtime = targets.iter().fold(runtime, |runtime, target| {
            runtime.target(*target, broker.clone())
        });
        runtime.start().await.unwrap()
    };
    // The route is deployed second. Its events are published after a rollback, too.
    let running = deploy(&["analytics"], &["default"]).await;
    let routed = version(&["analytics"], &["default", "analytics"]);
    order(&routed, 1..2).await;
    shop.await_empty("outbox_event_analytics").await;
    running.stop().await.unwrap();
    order(&routed, 2..3).await;

    let running = deploy(&["analytics", "partner"], &["default", "partner"]).await;
    eventually("the old target is empty", DEADLINE, async || {
        let status = Cli::new(&shop.db.url).run("status").await.stdout;
        let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
        if words.contains("analytics 0 - 0 0 0 0") {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;
    running.stop().await.unwrap();
    order(
        &version(&["analytics", "partner"], &["default", "partner"]),
        3..4,
    )
    .await;

    let start = several_brokers::start(
        shop.db.connection.clone(),
        shop.broker.clone(),
        broker.clone(),
    );
    let running = start.await.unwrap();
    shop.await_published(1..4).await;
    shop.await_empty("outbox_event_partner").await;
    assert_eq!(
        read_stream(&other.nats().jetstream().await, "SHOP")
            .await
            .len(),
        3
    );
    running.stop().await.unwrap();
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.received")]
struct OrderReceived {
    number: i64,
}

#[handler(consumer = "shipping")]
async fn record_received(
    order: OrderReceived,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    write_effect(tx, order.number).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_is_renamed() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let publish_renamed = async |number| {
        let tx = shop.bus.begin().await.unwrap();
        shop.bus
            .publish(&tx, &OrderReceived { number })
            .await
            .unwrap();
        tx.commit().await.unwrap();
    };
    let old = start(&shop.bus, &shop.nats, handlers![record]).await;
    order(&shop.bus, 1..2).await;
    let both = start(&shop.bus, &shop.nats, handlers![record, record_received]).await;
    old.stop().await.unwrap();
    order(&shop.bus, 2..3).await;
    publish_renamed(3).await;
    shop.await_effects(1..4).await;
    let new = start(&shop.bus, &shop.nats, handlers![record_received]).await;
    both.stop().await.unwrap();
    publish_renamed(4).await;
    shop.await_effects(1..5).await;
    assert!(shop.dead_letters().await.is_empty());
    new.stop().await.unwrap();
}
