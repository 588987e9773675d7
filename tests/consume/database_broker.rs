//! The same promises without a broker to run: events stay in the database.

use std::time::Duration;

use futures_util::FutureExt;
use outbox::{Runtime, admin::MessageFilter};
use outbox_core::store::QueueStore;
use outbox_tests::{Operate, TestDatabase, eventually, on_every_database};

use crate::{
    store::queues::spec,
    support::shop::{Act, DEADLINE, Running, Script, Shop, relay, shipping},
};

/// A process that relays and ships.
fn process(shop: &Shop, script: &Script) -> Runtime {
    let runtime = shop.bus.runtime().relay(relay()).state(script.clone());
    runtime.consumer(shipping().ack_wait(Duration::from_secs(2)))
}

async fn await_empty_queue(shop: &Shop) {
    shop.await_empty("outbox_queue_message WHERE queue = 'shop.shipping'")
        .await;
    shop.await_empty("outbox_queue_claim").await;
}

on_every_database! {
    /// A consumer with nothing to do stops at once.
    async fn an_idle_subscription_closes_at_once(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let spec = spec("shipping".to_owned());

        let mut subscription = shop.bus.store().subscribe(&shop.bus.broker(), &spec).await.unwrap();
        let none = subscription.pull_within(1, Duration::from_millis(1)).await.unwrap();
        assert!(none.is_empty());
        let closed = subscription.close().now_or_never();
        assert!(closed.is_some_and(|rest| rest.is_empty()));
    }

    /// An operator who knows only the customer finds messages that wait, and those that were handled.
    async fn messages_are_found_by_their_key(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let running = Running::start(process(&shop, &Script::always_ship()));
        let handled = shop.order_for(1, Some("ann")).await;
        shop.await_effects([1]).await;
        running.stop().await;
        let relay = Running::start(shop.bus.runtime().relay(relay()));
        let waits = shop.order_for(2, Some("ann")).await;
        shop.await_empty("outbox_event").await;
        let letters = shop.bus.admin();
        let found = letters.with_key("ann").await.unwrap().messages;
        let found: Vec<_> = found.iter().map(|message| (message.id, message.location.as_str())).collect();
        assert_eq!(found, [(handled, "handled in shipping"), (waits, "waiting in shipping")]);
        relay.stop().await;
    }

    /// Two processes share the events. One crashes, and another takes its place.
    async fn each_event_has_its_effect_once_although_a_process_crashes(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|_, _| Act::Take(Duration::from_millis(20)));
        let (first, second) = (Running::start(process(&shop, &script)), Running::start(process(&shop, &script)));
        for number in 1..=60 {
            shop.order(number).await;
        }
        eventually("some effects", DEADLINE, async || shop.effects().await.len() > 5).await;
        first.abort().await;
        let third = Running::start(process(&shop, &script));
        shop.await_effects(1..=60).await;
        await_empty_queue(&shop).await;
        shop.await_empty("outbox_event").await;
        assert_eq!(shop.effects().await, (1..=60).collect::<Vec<_>>());
        second.stop().await;
        third.stop().await;
    }

    /// Fix, deploy, replay: a dead letter survives the restart between them.
    async fn a_dead_letter_is_replayed_after_a_restart(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let before = Running::start(process(&shop, &Script::new(|number, _| if number == 2 { Act::Reject } else { Act::Ship })));
        for number in 1..=3 {
            shop.order(number).await;
        }
        let letters = shop.bus.admin();
        let letter = eventually("the dead letter", DEADLINE, async || {
            let mut found = letters.dead_letters(&MessageFilter::default()).await.unwrap();
            found.pop().ok_or("none")
        })
        .await;
        shop.await_effects([1, 3]).await;
        before.stop().await;

        let after = Running::start(process(&shop, &Script::always_ship()));
        assert!(letters.replay(letter.id).await.unwrap());
        shop.await_effects(1..=3).await;
        assert_eq!(letters.dead_letters(&MessageFilter::default()).await.unwrap(), []);
        await_empty_queue(&shop).await;
        after.stop().await;
    }

    /// Events of a day are there for a consumer that is deployed after them.
    async fn a_consumer_that_comes_later_gets_earlier_events(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let publishing = Running::start(shop.bus.runtime().relay(relay()));
        for number in 1..=3 {
            shop.order(number).await;
        }
        shop.await_empty("outbox_event").await;
        let shipping = Running::start(process(&shop, &Script::always_ship()));
        shop.order(4).await;
        shop.await_effects(1..=4).await;
        publishing.stop().await;
        shipping.stop().await;
    }

    /// From the database to NATS and back, while orders arrive. What is left in the database is handled beside what comes from
    /// NATS. For what is left in NATS, there is a second runtime for a while.
    async fn the_broker_is_changed_and_changed_back(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::always_ship();
        let over_nats = || {
            let runtime = shop.bus.runtime().broker(shop.broker.clone()).relay(relay()).state(script.clone());
            runtime.replaces_broker("database").consumer(shipping().ack_wait(Duration::from_secs(2)))
        };
        let order = async |numbers: std::ops::RangeInclusive<i64>| {
            for number in numbers {
                // Takes its turn on SQLite, which serves its writers in no order.
                let tx = shop.bus.begin().await.unwrap();
                shop.order_in(&tx, number, None).await;
                tx.commit().await.unwrap();
            }
        };
        let first = Running::start(process(&shop, &script));
        order(1..=40).await;
        first.abort().await;
        order(41..=50).await;
        let second = Running::start(over_nats());
        order(51..=90).await;
        shop.await_effects(1..=90).await;
        await_empty_queue(&shop).await;
        order(91..=130).await;
        second.abort().await;
        order(131..=140).await;
        let (rest, third) = (Running::start(over_nats().without_relay()), Running::start(process(&shop, &script)));
        order(141..=180).await;
        shop.await_effects(1..=180).await;
        shop.await_settled("shipping").await;
        await_empty_queue(&shop).await;
        assert_eq!(shop.effects().await, (1..=180).collect::<Vec<_>>());
        rest.stop().await;
        third.stop().await;
    }
}
