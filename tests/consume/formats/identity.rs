//! Copies of one message, and different messages that look alike.

use async_nats::HeaderMap;
use outbox::{Bus, PublishOptions};
use outbox_tests::{TestDatabase, on_every_database};
use uuid::Uuid;

use crate::support::shop::{OrderPlaced, OrderShipped, Script, Shop, shipping};

/// Publishes an order as somebody else's program does.
pub(crate) async fn publish(shop: &Shop, source: &str, id: Uuid, number: i64) {
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-type", "shop.orders.placed"),
        ("ce-source", source),
        ("ce-id", &id.to_string()),
    ] {
        headers.insert(name, value);
    }
    let payload = format!(r#"{{"number":{number},"customer":null}}"#);
    let jetstream = shop.nats.nats().jetstream().await;
    let stored = jetstream.publish_with_headers("shop.orders.placed", headers, payload.into());
    stored.await.unwrap().await.unwrap();
}

on_every_database! {
    /// Two publishers that use the order's UUID as their event's id: an id names a message only within its source.
    async fn events_of_two_sources_with_one_id_are_two_events(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let id = Uuid::now_v7();
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        for _ in 0..3 {
            publish(&shop, "shop", id, 1).await;
            publish(&shop, "billing", id, 2).await;
            publish(&shop, "stock", id, 3).await;
            shop.await_settled("shipping").await;
            shop.await_effects(1..=3).await;
        }
        assert!(shop.dead_letters().await.is_empty());
        consumer.stop().await;
    }

    /// Two services choose the same id for their events, and publish at the same time: the stream keeps both.
    async fn the_stream_keeps_events_of_two_sources_with_one_id(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let id = Uuid::now_v7();
        for (source, number) in [("shop", 1), ("billing", 2), ("shop", 1)] {
            let bus = Bus::builder("shop", shop.bus.store().clone()).source(source).build();
            let tx = bus.begin().await.unwrap();
            let order = OrderPlaced { number, customer: None };
            bus.publish_with(&tx, &order, PublishOptions::new().id(id)).await.unwrap();
            tx.commit().await.unwrap();
        }
        // And another event about the same order.
        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish_with(&tx, &OrderShipped { number: 1 }, PublishOptions::new().id(id)).await.unwrap();
        tx.commit().await.unwrap();
        let relay = shop.relay();
        shop.await_empty("outbox_event").await;
        assert_eq!(shop.published().await, [1, 2]);
        assert_eq!(shop.stream().await.len(), 3, "one is a copy");
        relay.stop().await;
    }

    /// The second event arrives within the stream's duplicate window, and must still reach the inbox.
    async fn the_stream_keeps_two_events_with_one_id(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let options = PublishOptions::new().id(Uuid::now_v7());
        for number in [1, 2, 1] {
            let tx = shop.bus.begin().await.unwrap();
            let order = OrderPlaced { number, customer: None };
            shop.bus.publish_with(&tx, &order, options.clone()).await.unwrap();
            tx.commit().await.unwrap();
        }
        let relay = shop.relay();
        shop.await_empty("outbox_event").await;
        assert_eq!(shop.stream().await.len(), 2, "only the third is a copy");
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        assert_eq!(shop.await_dead_letters(1).await[0].reason, "reused-id");
        consumer.stop().await;
        relay.stop().await;
    }

    /// A publisher that copies the headers of another event, its id included. The second event is not taken for a
    /// copy of the first: it ends in the dead letters, from where it can be replayed.
    async fn an_event_with_a_reused_id_is_dead_lettered(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let id = Uuid::now_v7();
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        publish(&shop, "shop", id, 1).await;
        shop.await_effects([1]).await;
        publish(&shop, "shop", id, 2).await;
        publish(&shop, "shop", id, 1).await;
        shop.await_settled("shipping").await;
        let dead = shop.await_dead_letters(1).await;
        assert_eq!(dead[0].reason, "reused-id", "{dead:?}");
        assert!(dead[0].error.contains("source `shop`"), "{dead:?}");
        shop.await_effects([1]).await;
        shop.replay(&dead[0]).await;
        shop.await_effects([1, 2]).await;
        shop.await_dead_letters(0).await;
        consumer.stop().await;
    }
}
