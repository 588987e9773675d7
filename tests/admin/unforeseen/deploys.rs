//! Incidents that a deploy causes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use outbox::{Bus, HandlerError, IntegrationEvent, State, handler, handlers};
use outbox_tests::eventually;
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use super::fixture::{Broker, CONSUMER, Course, Fixture, PACE, execute, order, record_shipment};
use crate::support::shop::{DEADLINE, OrderPlaced};

pub(super) async fn a_deploy_renames_a_field(broker: Broker) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.placed")]
    struct Renamed {
        order_number: i64,
    }

    let fixture = Fixture::open(broker).await;
    let tx = fixture.producer.begin().await.unwrap();
    for order_number in 1..=5 {
        execute(&tx, &format!("INSERT INTO orders VALUES ({order_number})")).await;
        let event = Renamed { order_number };
        fixture.producer.publish(&tx, &event).await.unwrap();
    }
    tx.commit().await.unwrap();
    let unreadable = ["missing field `number`"];
    fixture.expect(&[CONSUMER, &unreadable]).await;
}

pub(super) async fn a_deploy_renames_a_subject(broker: Broker) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.created")]
    struct OrderCreated {}

    #[handler(consumer = "packing")]
    async fn pack(_: OrderCreated) -> Result<(), HandlerError> {
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let producer = fixture.producer.clone();
    let order = async move || {
        let tx = producer.begin().await.unwrap();
        execute(&tx, "INSERT INTO orders VALUES (0)").await;
        producer.publish(&tx, &OrderCreated {}).await.unwrap();
        tx.commit().await.unwrap();
    };
    order().await;
    fixture.traffic.spawn(async move {
        loop {
            tokio::time::sleep(PACE).await;
            order().await;
        }
    });
    let mut admin = fixture.producer.admin();
    if let Some((_, nats)) = &fixture.nats {
        admin = admin.broker(nats.clone());
    }
    let unread = async || admin.subjects_without_consumer().await.unwrap();
    eventually("the new subject", DEADLINE, async || {
        unread().await == ["shop.orders.created"]
    })
    .await;

    let _deployed = fixture.start(fixture.producer.runtime().consumer(handlers![pack]));
    eventually("its consumer", DEADLINE, async || unread().await.is_empty()).await;
    fixture.await_well().await;
}

/// The row has the handler's type. No consumer subscribes to its subject.
pub(super) async fn a_script_misspells_the_subject(broker: Broker) {
    let fixture = Fixture::open(broker).await;
    let insert = "INSERT INTO orders VALUES (1); \
        INSERT INTO outbox_event (message_id, headers, event_type, event_version, subject, payload, occurred_at) \
        SELECT gen_random_uuid(), 'ce-source: shop', 'shop.orders.placed', 1, 'shop.orders.plaecd', \
        convert_to('{\"number\": 1}', 'UTF8'), clock_timestamp() FROM pg_current_xact_id()";
    execute(&fixture.db.connection, insert).await;
    fixture.expect(&[&["shop.orders.plaecd"]]).await;
}

pub(super) async fn a_deploy_turns_the_relay_off(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.service.take().unwrap().stop().await;
    fixture.service = Some(fixture.start(fixture.runtime().without_relay()));
    fixture.keep_ordering().await;
    let gone = [
        "not running",
        "no relay",
        "none running",
        "stopped",
        "start",
    ];
    fixture.expect(&[&["relay"], &gone]).await;
}

pub(super) async fn a_migration_renames_a_column(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    execute(
        &fixture.db.connection,
        "ALTER TABLE stock RENAME items TO pieces",
    )
    .await;
    fixture.keep_ordering().await;
    let gone = ["does not exist", "missing", "unknown column"];
    fixture.expect(&[CONSUMER, &["items"], &gone]).await;
}

pub(super) async fn the_consumer_is_scaled_to_zero(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let _relay = fixture.start(fixture.producer.runtime());
    fixture.service.take().unwrap().stop().await;
    fixture.keep_ordering().await;
    fixture.expect_notice("no process runs consumer").await;
    let gone = [
        "not running",
        "no instance",
        "no running",
        "no process runs",
        "nobody",
        "stopped",
    ];
    fixture.expect(&[CONSUMER, &gone]).await;
}

/// Of two replicas, the older one missed the new key. The other one ships what it gets.
pub(super) async fn one_replica_has_a_stale_secret(broker: Broker) {
    #[derive(Clone)]
    struct Carrier {
        key: &'static str,
        has_refused: Arc<AtomicBool>,
    }

    #[handler(consumer = "shipping")]
    async fn ship(
        placed: OrderPlaced,
        tx: &DatabaseTransaction,
        carrier: State<Carrier>,
    ) -> Result<(), HandlerError> {
        tokio::time::sleep(Duration::from_millis(300)).await;
        if carrier.key != "new" {
            carrier.has_refused.store(true, Ordering::Relaxed);
            return Err(HandlerError::retry(
                "HTTP status client error (401 Unauthorized) for url (https://carrier.example/labels)",
            ));
        }
        record_shipment(tx, placed.number).await?;
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let has_refused = Arc::new(AtomicBool::new(false));
    let [stale, fresh] = ["old", "new"].map(|key| {
        let has_refused = Arc::clone(&has_refused);
        fixture
            .release(handlers![ship])
            .state(Carrier { key, has_refused })
    });
    fixture.deploy(stale).await;
    let _fresh = fixture.start(fresh);
    fixture.await_well().await;
    let producer = fixture.producer.clone();
    fixture.traffic.spawn(async move {
        for number in 1..i64::MAX {
            order(&producer, number).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    fixture.await_shipped(2).await;
    eventually("a refused key", DEADLINE, async || {
        has_refused.load(Ordering::Relaxed)
    })
    .await;
    let which = ["one instance", "one process", "one replica", "1 of 2"];
    let cause: [&[&str]; 2] = [&["401", "unauthorized"], &which];
    fixture.watch(&cause, Course::Lags).await;
}

/// Every other order has a payment method that the consumer's old release does not know.
pub(super) async fn a_rollback_meets_newer_events(broker: Broker) {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum OldPayment {
        Card,
        Invoice,
    }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.placed")]
    struct OldOrder {
        number: i64,
        payment: OldPayment,
    }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.placed")]
    struct NewOrder {
        number: i64,
        payment: String,
    }

    #[handler(consumer = "shipping")]
    async fn ship(placed: OldOrder, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
        record_shipment(tx, placed.number).await?;
        Ok(())
    }

    async fn pay(producer: &Bus, number: i64) {
        let payment = if number % 2 == 1 { "klarna" } else { "card" }.to_owned();
        let event = NewOrder { number, payment };
        let tx = producer.begin().await.unwrap();
        execute(&tx, &format!("INSERT INTO orders VALUES ({number})")).await;
        producer.publish(&tx, &event).await.unwrap();
        tx.commit().await.unwrap();
    }

    let mut fixture = Fixture::open(broker).await;
    let runtime = fixture.release(handlers![ship]);
    fixture.deploy(runtime).await;
    pay(&fixture.producer, 1).await;
    let producer = fixture.producer.clone();
    fixture.traffic.spawn(async move {
        for number in 2..i64::MAX {
            tokio::time::sleep(PACE).await;
            pay(&producer, number).await;
        }
    });
    let cause: [&[&str]; 2] = [
        &["klarna", "unknown variant"],
        &["shipping", "shop.orders.placed"],
    ];
    fixture.watch(&cause, Course::Lags).await;
}

/// The worker ran the relay and the consumer. The web processes have a bus, but no runtime.
pub(super) async fn all_workers_are_scaled_to_zero(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.service.take().unwrap().stop().await;
    fixture.keep_ordering().await;
    let gone = [
        "no instance",
        "no process",
        "no worker",
        "no consumer",
        "not running",
        "nobody",
        "no running",
        "no live",
        "stopped",
    ];
    fixture.expect(&[&gone, &["relay"]]).await;
}

/// The new release still runs the relay, and another consumer of the same event.
pub(super) async fn a_bad_merge_drops_one_handler(broker: Broker) {
    #[handler(consumer = "billing")]
    async fn bill(_: OrderPlaced) -> Result<(), HandlerError> {
        Ok(())
    }

    let mut fixture = Fixture::open(broker).await;
    let both = fixture.runtime().consumer(handlers![bill]);
    fixture.deploy(both).await;
    fixture.service.take().unwrap().stop().await;
    fixture.service = Some(fixture.start(fixture.release(handlers![bill])));
    fixture.keep_ordering().await;
    fixture.expect(&[&["no process runs"], CONSUMER]).await;
}
