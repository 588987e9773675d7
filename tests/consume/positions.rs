//! A lost or an old position of a consumer in the broker loses no effect, and repeats none.

use std::time::Duration;

use outbox::{Bus, SeaOrm, StartAt, health::ConsumerState};
use outbox_tests::{Proxy, TestDatabase, eventually, on_databases, on_every_database, sentences};
use sea_orm::{ConnectionTrait, TransactionTrait};
use uuid::Uuid;

use super::formats::identity::publish;
use crate::support::shop::{Act, DEADLINE, Running, Script, Shop, shipping};

/// Waits until the consumer has a durable.
async fn await_durable(shop: &Shop) {
    let jetstream = shop.nats.nats().jetstream().await;
    eventually("a durable", DEADLINE, async || {
        let stream = jetstream.get_stream("SHOP").await.ok()?;
        stream.consumer_info("shop_shipping").await.ok()
    })
    .await;
}

async fn delete_durable(shop: &Shop) {
    let jetstream = shop.nats.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.unwrap();
    stream.delete_consumer("shop_shipping").await.unwrap();
}

on_every_database! {
    /// A consumer that starts with new messages is not new because somebody has deleted its durable: neither while
    /// it runs nor while it is stopped.
    async fn a_consumer_without_its_durable_misses_nothing(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        shop.order(1).await;
        shop.await_published([1]).await;
        let script = Script::new(|number, starts| match (number, starts) {
            (3, 0..3) => Act::Fail,
            _ => Act::Ship,
        });
        let from_now = || shipping().start_at(StartAt::Now);
        let consumer = shop.consumer(&script, from_now());
        await_durable(&shop).await;
        shop.order(2).await;
        shop.await_effects([2]).await;
        delete_durable(&shop).await;
        shop.order(3).await;
        shop.order(4).await;
        shop.await_effects([2, 3, 4]).await;
        consumer.stop().await;

        delete_durable(&shop).await;
        shop.order(5).await;
        shop.await_published(1..=5).await;
        let consumer = shop.consumer(&script, from_now());
        shop.order(6).await;
        shop.await_effects([2, 3, 4, 5, 6]).await;
        assert!(shop.dead_letters().await.is_empty());
        consumer.stop().await;
        relay.stop().await;
    }

    /// A consumer that somebody has paused at the broker says so, since it looks idle otherwise.
    async fn a_consumer_that_is_paused_at_the_broker_says_so(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        await_durable(&shop).await;
        let jetstream = shop.nats.nats().jetstream().await;
        let stream = jetstream.get_stream("SHOP").await.unwrap();
        let hour = time::OffsetDateTime::now_utc() + Duration::from_secs(3_600);
        stream.pause_consumer("shop_shipping", hour).await.unwrap();
        eventually("a problem", DEADLINE, async || {
            let problems = sentences(&consumer.health.report());
            let paused = |problem: &String| problem.contains("`shipping` cannot read its messages: it is paused at the broker");
            if problems.iter().any(paused) { Ok(()) } else { Err(format!("{problems:?}")) }
        })
        .await;
        shop.order(1).await;
        shop.await_published([1]).await;
        stream.resume_consumer("shop_shipping").await.unwrap();
        shop.await_effects([1]).await;
        eventually("no problem", DEADLINE, async || consumer.health.report().problems.is_empty()).await;
        consumer.stop().await;
        relay.stop().await;
    }

    /// An acknowledgement is lost, and the process is down for longer than the inbox remembers.
    async fn the_inbox_remembers_what_is_not_settled(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let proxy = Proxy::start(shop.nats.nats().url()).await;
        let cut_off = crate::support::shop::connect_to(&proxy.through(shop.nats.nats().url())).await;
        let consumer = || shipping().ack_wait(Duration::from_secs(4));
        let slow = Script::new(|_, _| Act::Take(Duration::from_millis(500)));
        let first = shop.bus.runtime().without_relay().broker(cut_off).state(slow.clone()).consumer(consumer());
        let first = Running::start(first);
        shop.order(1).await;
        eventually("its handler runs", DEADLINE, async || slow.starts(1) == 1).await;
        proxy.cut().await;
        shop.await_effects([1]).await;
        first.abort().await;

        let script = Script::always_ship();
        let second = shop
            .bus
            .runtime().without_relay().broker(shop.broker.clone())
            .inbox_retention(Duration::from_millis(1))
            .state(script.clone())
            .consumer(consumer());
        let second = Running::start(second);
        shop.await_settled("shipping").await;
        assert_eq!(shop.effects().await, [1]);
        assert_eq!(script.starts(1), 0);
        second.stop().await;
        relay.stop().await;
    }
}

on_databases! {
    [postgres]

    /// The inbox cannot be read in time when a consumer starts whose durable is gone.
    async fn a_slow_inbox_does_not_make_a_consumer_new(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let jetstream = shop.nats.nats().jetstream().await;
        let script = Script::always_ship();
        let from_now = || shipping().start_at(StartAt::Now);
        let consumer = shop.consumer(&script, from_now());
        shop.await_settled("shipping").await;
        publish(&shop, "shop", Uuid::now_v7(), 1).await;
        shop.await_effects([1]).await;
        consumer.stop().await;
        let stream = jetstream.get_stream("SHOP").await.unwrap();
        stream.delete_consumer("shop_shipping").await.unwrap();
        // Only the inbox shows that the consumer has run.
        shop.db.connection.execute_unprepared("DELETE FROM outbox_loss").await.unwrap();
        publish(&shop, "shop", Uuid::now_v7(), 2).await;

        // The broker comes back while a migration of the application holds the inbox.
        let proxy = Proxy::start(shop.nats.nats().url()).await;
        let broker = crate::support::shop::connect_to(&proxy.through(shop.nats.nats().url())).await;
        proxy.cut().await;
        let store = SeaOrm::builder(shop.db.connection.clone()).statement_timeout(Duration::from_secs(2));
        let bus = Bus::new("shop", store.build().unwrap());
        let runtime = bus.runtime().without_relay().broker(broker).state(script.clone()).consumer(from_now());
        let consumer = Running::start(runtime);
        let fails_with = |text: &str| {
            let consumers = consumer.health.report().consumers;
            consumers.iter().any(|it| matches!(&it.state, ConsumerState::Failing(error) if error.contains(text)))
        };
        eventually("the consumer waits for the broker", DEADLINE, async || fails_with("")).await;
        let lock = shop.db.connection.begin().await.unwrap();
        lock.execute_unprepared("LOCK TABLE outbox_inbox IN ACCESS EXCLUSIVE MODE").await.unwrap();
        proxy.restore().await;
        eventually("the consumer waits for the inbox", DEADLINE, async || fails_with("is not known")).await;
        lock.rollback().await.unwrap();
        eventually("a durable", DEADLINE, async || stream.consumer_info("shop_shipping").await).await;
        publish(&shop, "shop", Uuid::now_v7(), 3).await;
        eventually("the third", DEADLINE, async || shop.effects().await.contains(&3)).await;
        shop.await_settled("shipping").await;
        assert_eq!(shop.effects().await, [1, 2, 3]);
        consumer.stop().await;
    }
}
