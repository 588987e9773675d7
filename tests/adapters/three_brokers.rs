//! One transaction publishes to JetStream, RabbitMQ and Kafka, with the default settings.

use outbox::{
    Bus, HandlerError, IntegrationEvent, Kafka, RabbitMq, Running, Runtime, SeaOrm, handler,
    handlers,
};
use outbox_tests::{
    Database, KafkaCluster, NatsServer, Proxy, TestDatabase, eventually, sentences,
    shared_rabbitmq, unique,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use crate::support::shop::{DEADLINE, connect, numbers};

/// The targets of JetStream, RabbitMQ and Kafka.
const TARGETS: [&str; 3] = ["default", "warehouse", "analytics"];
const ORDERS_PER_OUTAGE: i64 = 3;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = number)]
struct Placed {
    number: i64,
}

/// The table has no unique key, so a second effect would show.
#[handler(consumer = "orders")]
async fn record(order: Placed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let sql = format!("INSERT INTO effects (number) VALUES ({})", order.number);
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

/// The database and the runtime of a service that consumes from one broker.
async fn service(name: &str) -> (TestDatabase, Runtime) {
    let db = Database::Sqlite.fresh().await;
    let table = "CREATE TABLE effects (number BIGINT NOT NULL)";
    db.connection.execute_unprepared(table).await.unwrap();
    let bus = Bus::new(name, db.connection.clone());
    bus.migrate().await.unwrap();
    (db, bus.runtime().consumer(handlers![record]))
}

async fn effects(db: &TestDatabase) -> Vec<i64> {
    numbers(&db.connection, "SELECT number FROM effects ORDER BY number").await
}

async fn await_effects(target: &str, db: &TestDatabase, last: i64) {
    let what = format!("one effect per order behind `{target}`");
    eventually(&what, DEADLINE, async || match effects(db).await {
        found if found == Vec::from_iter(1..=last) => Ok(()),
        found => Err(format!("{found:?}")),
    })
    .await;
}

/// Waits until health names exactly these targets.
async fn await_problems(running: &Running, down: &[&str]) {
    eventually(&format!("health names {down:?}"), DEADLINE, async || {
        let mut problems = sentences(&running.health().report());
        // Other tests share the database server.
        problems.retain(|problem| !problem.contains("the server's `max_connections`"));
        let names = |problem: &String, target: &&str| problem.contains(&format!("`{target}`"));
        let are_named = down
            .iter()
            .all(|target| problems.iter().any(|it| names(it, target)));
        match are_named
            && problems
                .iter()
                .all(|it| down.iter().any(|target| names(it, target)))
        {
            true => Ok(()),
            false => Err(format!("{problems:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_broker_is_down_in_turn_and_each_event_has_one_effect_behind_each() {
    Box::pin(each_down_in_turn()).await;
}

async fn each_down_in_turn() {
    let nats = NatsServer::start().await;
    let jetstream = connect(&nats).await;
    let url = shared_rabbitmq().await.url();
    let network = Proxy::start(&url).await;
    let rabbitmq = RabbitMq::builder().exchange(unique("shop"));
    let rabbitmq = rabbitmq.connect(network.through(&url)).await.unwrap();
    let (cluster, topic) = (KafkaCluster::mock().await, unique("shop"));
    cluster.create_topic(&topic, 3).await;
    let kafka = Kafka::builder().topic(&topic, ["shop.>"]);
    let kafka = kafka.connect(cluster.servers()).await.unwrap();

    let (shipping, runtime) = service("shipping").await;
    let first = Box::pin(runtime.broker(jetstream.clone()).start()).await;
    let (warehouse, runtime) = service("warehouse").await;
    let second = Box::pin(runtime.broker(rabbitmq.clone()).start()).await;
    let (analytics, runtime) = service("analytics").await;
    let third = Box::pin(runtime.broker(kafka.clone()).start()).await;
    let consumers = [first, second, third].map(Result::unwrap);
    let behind = Vec::from_iter(TARGETS.into_iter().zip([shipping, warehouse, analytics]));

    let db = Database::Postgres.fresh().await;
    let store = SeaOrm::builder(db.connection.clone());
    let store = store.target(TARGETS[1]).target(TARGETS[2]).build().unwrap();
    let bus = Bus::builder("shop", store).route("shop.>", TARGETS).build();
    bus.migrate().await.unwrap();
    let runtime = bus.runtime().broker(jetstream);
    let runtime = runtime
        .target(TARGETS[1], rabbitmq)
        .target(TARGETS[2], kafka);
    let shop = Box::pin(runtime.start()).await.unwrap();

    let mut last = 0;
    for down in [None, Some(TARGETS[0]), Some(TARGETS[1]), Some(TARGETS[2])] {
        match down {
            None => {}
            Some("default") => nats.kill(),
            Some("warehouse") => network.cut().await,
            Some(_) => cluster.stop(),
        }
        let before = last;
        last += ORDERS_PER_OUTAGE;
        let orders = Vec::from_iter((before + 1..=last).map(|number| Placed { number }));
        let tx = bus.begin().await.unwrap();
        bus.publish_all(&tx, &orders).await.unwrap();
        tx.commit().await.unwrap();

        // The broker stays down until the others have delivered, so they cannot have waited for it.
        let (stopped, others): (Vec<_>, Vec<_>) =
            behind.iter().partition(|(target, _)| Some(*target) == down);
        for (target, db) in others {
            await_effects(target, db, last).await;
        }
        await_problems(&shop, down.as_slice()).await;
        for (target, db) in stopped {
            assert_eq!(effects(db).await, Vec::from_iter(1..=before));
            match *target {
                "default" => nats.restart().await,
                "warehouse" => network.restore().await,
                _ => cluster.restart(),
            }
            await_effects(target, db, last).await;
        }
    }

    await_problems(&shop, &[]).await;
    let left = "SELECT seq AS number FROM outbox_event UNION ALL SELECT seq FROM outbox_event_warehouse \
                UNION ALL SELECT seq FROM outbox_event_analytics UNION ALL SELECT seq FROM outbox_held";
    eventually("empty outboxes", DEADLINE, async || {
        numbers(&db.connection, left).await.is_empty()
    })
    .await;
    shop.stop().await.unwrap();
    for (consumer, (target, db)) in consumers.into_iter().zip(&behind) {
        await_problems(&consumer, &[]).await;
        consumer.stop().await.unwrap();
        assert_eq!(effects(db).await, Vec::from_iter(1..=last), "{target}");
    }
}
