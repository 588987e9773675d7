//! A relay publishes to a real RabbitMQ server.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::{sync::Mutex, time::Duration};

use lapin::{
    Channel, Connection, ConnectionProperties,
    options::{BasicAckOptions, BasicGetOptions, QueueBindOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use outbox::{Backoff, Bus, IntegrationEvent, RelayOptions, SeaOrm};
use outbox_core::conformance::{Setup, publishing};
use outbox_tests::{Database, RabbitMqServer, eventually};
use rabbitmq::RabbitMq;
use serde::{Deserialize, Serialize};

const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
struct OrderPlaced {
    number: u64,
    customer: String,
}

/// Binds a queue to the exchange.
async fn queue(server: &RabbitMqServer, kind: &str) -> (Connection, Channel) {
    let connection = Connection::connect(&server.url(), ConnectionProperties::default())
        .await
        .unwrap();
    let channel = connection.create_channel().await.unwrap();
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString(kind.into()));
    let durable = QueueDeclareOptions::durable();
    channel
        .queue_declare("billing".into(), durable, arguments)
        .await
        .unwrap();
    let (queue, exchange, key) = ("billing".into(), "events".into(), "shop.#".into());
    let options = QueueBindOptions::default();
    channel
        .queue_bind(queue, exchange, key, options, FieldTable::default())
        .await
        .unwrap();
    (connection, channel)
}

/// Reads from the queue until these orders have come, and returns them in their order.
async fn await_orders(server: &RabbitMqServer, numbers: std::ops::RangeInclusive<u64>) -> Vec<u64> {
    let read = Mutex::new(Vec::new());
    eventually("the orders", DEADLINE, async || {
        // Not a quorum queue: with one node, that of RabbitMQ 3.10 has no leader after the node was killed.
        let (_connection, channel) = queue(server, "classic").await;
        let get = || channel.basic_get("billing".into(), BasicGetOptions::default());
        while let Some(message) = get().await.map_err(|error| error.to_string())? {
            message.ack(BasicAckOptions::default()).await.unwrap();
            let headers = message
                .delivery
                .properties
                .headers()
                .clone()
                .unwrap_or_default();
            let event_type = headers.inner().get("ce-type");
            assert_eq!(
                event_type,
                Some(&AMQPValue::LongString("shop.orders.placed".into()))
            );
            let order: OrderPlaced = serde_json::from_slice(&message.delivery.data).unwrap();
            read.lock().unwrap().push(order.number);
        }
        let read = read.lock().unwrap().clone();
        if numbers.clone().all(|number| read.contains(&number)) {
            Ok(read)
        } else {
            Err(format!("{read:?}"))
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_adapter_keeps_the_rules_of_a_relay() {
    let server = RabbitMqServer::start().await;
    let broker = RabbitMq::new(server.url(), "events");
    // The exchange must be there before its queue.
    let setup = || Setup::new(broker.clone(), "shop");
    drop(
        outbox_core::broker::PublishingBroker::publisher(&broker)
            .await
            .unwrap(),
    );
    let _queue = queue(&server, "quorum").await;
    publishing::a_confirmation_names_the_place(setup()).await;
    publishing::a_bad_subject_is_rejected_alone(setup()).await;
}

/// Events wait for their queue, and for a server that was killed.
#[tokio::test(flavor = "multi_thread")]
async fn events_arrive_in_order_although_the_server_dies() {
    let server = RabbitMqServer::start().await;
    let db = Database::Sqlite.fresh().await;
    let store = SeaOrm::builder(db.connection.clone())
        .target("billing")
        .build()
        .unwrap();
    let bus = Bus::builder("shop", store).target("billing").build();
    bus.migrate().await.unwrap();
    let place = async |numbers: std::ops::RangeInclusive<u64>| {
        for number in numbers {
            let tx = bus.begin().await.unwrap();
            let order = OrderPlaced {
                number,
                customer: "a".to_owned(),
            };
            bus.publish(&tx, &order).await.unwrap();
            tx.commit().await.unwrap();
        }
    };
    let options = RelayOptions::default().backoff(Backoff::fixed(Duration::from_millis(100)));
    let broker = RabbitMq::new(server.url(), "events");
    let runtime = bus.with_target("default").runtime().relay(options);
    let running = runtime.target("billing", broker).start().await.unwrap();
    place(1..=10).await;
    eventually("no queue takes them", DEADLINE, async || {
        let problems = running.health().report().problems;
        let told = problems
            .iter()
            .any(|problem| problem.to_string().contains("no queue is bound"));
        if told {
            Ok(())
        } else {
            Err(format!("{problems:?}"))
        }
    })
    .await;
    assert_eq!(await_orders(&server, 1..=10).await, Vec::from_iter(1..=10));

    server.kill();
    place(11..=20).await;
    server.restart().await;

    let mut read = await_orders(&server, 11..=20).await;
    // Some that were read before come again, as their acknowledgements had not reached the disk.
    read.retain(|number| *number > 10);
    read.dedup();
    assert_eq!(read, Vec::from_iter(11..=20));
    running.stop().await.unwrap();
}
