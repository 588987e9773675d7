//! Pauses, and the audit log.

use outbox::admin::Action;
use outbox::admin::Component;
use outbox_tests::sentences;
use outbox_tests::{TestDatabase, eventually, on_every_database};

use crate::support::shop::{DEADLINE, Script, Shop, shipping};

on_every_database! {
    /// A paused consumer takes no messages, also after a restart, and loses none.
    async fn a_paused_consumer_waits_for_its_resumption(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let shipping_part = Component::Consumer("shipping".to_owned());
        let relay = shop.relay();
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        shop.order(1).await;
        shop.await_effects([1]).await;
        shop.bus.admin().run(Action::Pause(shipping_part.clone()), "ann", "the carrier is on strike").await.unwrap();
        consumer.await_pause().await;
        let report = consumer.health.report();
        let told = "consumer shipping is paused by ann: the carrier is on strike".to_owned();
        assert!(sentences(&report).contains(&told), "{report:?}");
        shop.order(2).await;
        consumer.stop().await;
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        consumer.await_pause().await;
        shop.order(3).await;
        shop.await_published(1..=3).await;
        assert_eq!(shop.effects().await, [1]);
        shop.bus.admin().run(Action::Resume(shipping_part.clone()), "ann", "").await.unwrap();
        shop.await_effects(1..=3).await;
        assert!(shop.bus.admin().overview().await.consumers[0].paused.is_none());
        let entries = shop.bus.admin().audit_log(None, 10).await.unwrap();
        let done: Vec<_> = entries.iter().map(|entry| (entry.action.as_str(), entry.subject.as_str())).collect();
        assert_eq!(done, [("resume", "consumer shipping"), ("pause", "consumer shipping")]);
        relay.stop().await;
        consumer.stop().await;
    }

    /// While the relay is paused, events wait in the outbox. It gives its lease up.
    async fn a_paused_relay_waits_for_its_resumption(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let part = Component::Relay("default".to_owned());
        let relay = shop.relay();
        shop.order(1).await;
        shop.await_published([1]).await;
        shop.bus.admin().run(Action::Pause(part.clone()), "ann", "the stream is being moved").await.unwrap();
        eventually("no relay has the lease", DEADLINE, async || shop.bus.admin().backlog().await.unwrap().relay.is_none()).await;
        shop.order(2).await;
        assert_eq!(shop.published().await, [1]);
        assert!(sentences(&relay.health.report()).contains(&"relay default is paused by ann: the stream is being moved".to_owned()));
        shop.bus.admin().run(Action::Resume(part.clone()), "ann", "").await.unwrap();
        shop.await_published(1..=2).await;
        shop.await_empty("outbox_event").await;
        relay.stop().await;
    }
}
