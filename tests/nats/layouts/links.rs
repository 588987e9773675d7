//! JetStream is on another server than the client, or far away.

use outbox::{Bus, PublishOptions, error::PublishErrorKind};
use outbox_core::broker::SubscribingBroker;
use outbox_tests::{NatsLayout, NatsSystem, eventually};

use super::{Site, connect};
use crate::{
    nats::{SOON, publish, publisher, pull, spec},
    support::shop::{DEADLINE, OrderPlaced, Script, shipping},
};

/// Server 2.10 skips messages with these two filters, and the leaf node has a newer version.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_jetstream_behind_a_new_leaf_node_skips_nothing() {
    let system = NatsSystem::start(NatsLayout::MixedVersions).await;
    let broker = connect(&system).await;
    let publisher = publisher(&broker).await;
    // The server skips the second subject only if no message of the first one follows.
    for subject in ["shop.acme.placed", "shop.carts.changed"] {
        for _ in 0..30 {
            publish(&publisher, "shop.other", "other").await;
            publish(&publisher, subject, "wanted").await;
        }
    }
    let spec = spec("both", &["shop.*.placed", "shop.carts.changed"]);
    let mut subscription = broker.subscribe(&spec).await.unwrap();
    for sequence in (2..=120).step_by(2) {
        assert_eq!(
            pull(&mut subscription, SOON).await.origin.sequence,
            sequence
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_that_is_down_at_the_start_only_delays() {
    let system = NatsSystem::start(NatsLayout::Leaf).await;
    system.link().cut().await;
    eventually("the end of the link", DEADLINE, async || {
        system.servers[1]
            .log()
            .contains("Leafnode connection closed")
    })
    .await;
    let site = Site::open().await;
    let running = site
        .start(connect(&system).await, Script::always_ship(), shipping())
        .await
        .unwrap();
    site.order(0..5).await;
    system.link().restore().await;
    site.await_effects(0..5).await;
    running.stop().await.unwrap();
}

/// A pull that ended while its messages were arriving would lose them until the ack wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_of_large_events_crosses_a_slow_link_once() {
    const EVENTS: i64 = 60;
    let system = NatsSystem::start(NatsLayout::SlowLink).await;
    let broker = connect(&system).await;
    let site = Site::open().await;
    let relay = site
        .bus
        .runtime()
        .broker(broker.clone())
        .start()
        .await
        .unwrap();
    let jetstream = system.servers[0].nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.unwrap();
    let tx = site.bus.begin().await.unwrap();
    for number in 0..EVENTS {
        let order = Large {
            number,
            customer: number.to_string(),
            filler: "x".repeat(200_000),
        };
        site.bus.publish(&tx, &order).await.unwrap();
    }
    tx.commit().await.unwrap();
    eventually("the backlog", DEADLINE, async || {
        let stored = stream.get_info().await.unwrap().state.messages;
        (stored == EVENTS.unsigned_abs())
            .then_some(())
            .ok_or(stored)
    })
    .await;
    relay.stop().await.unwrap();

    let running = site
        .start(broker, Script::always_ship(), shipping().ordered())
        .await
        .unwrap();
    site.await_effects(0..EVENTS).await;
    let durable = stream.consumer_info("shop_shipping").await.unwrap();
    assert_eq!(durable.delivered.consumer_sequence, EVENTS.unsigned_abs());
    running.stop().await.unwrap();
}

#[derive(serde::Serialize, serde::Deserialize, outbox::IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
struct Large {
    number: i64,
    customer: String,
    filler: String,
}

/// JetStream stores 64 KiB of headers, and a dead letter adds some.
#[tokio::test]
async fn headers_that_jetstream_cannot_store_are_refused() {
    let site = Site::open().await;
    let publish = async |bus: &Bus, bytes| {
        let tx = bus.begin().await.unwrap();
        let options = PublishOptions::new().header("filler", "x".repeat(bytes));
        bus.publish_with(
            &tx,
            &OrderPlaced {
                number: 1,
                customer: None,
            },
            options,
        )
        .await
    };
    publish(&site.bus, 50_000).await.unwrap();
    let refusal = publish(&site.bus, 100_000).await.unwrap_err();
    assert_eq!(refusal.kind(), PublishErrorKind::TooLarge);
}
