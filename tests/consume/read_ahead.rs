//! A consumer pulls ahead from JetStream only while its handlers are fast, and acknowledges messages together.

use std::time::Duration;

use async_nats::Subscriber;
use futures_util::{FutureExt, StreamExt};
use outbox::Consumer;
use outbox_tests::{Database, eventually};
use serde_json::Value;

use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping};

const CONCURRENCY: u32 = 2;

/// No test waits for a redelivery after this ack wait.
fn consumer() -> Consumer {
    shipping()
        .concurrency(CONCURRENCY)
        .ack_wait(Duration::from_hours(1))
}

/// Returns a shop with so many events in its stream, and a subscriber that sees each pull.
async fn with_backlog(events: i64) -> (Shop, Subscriber) {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let client = shop.nats.nats().connect().await;
    let pulls = client
        .subscribe("$JS.API.CONSUMER.MSG.NEXT.SHOP.shop_shipping")
        .await
        .unwrap();
    let relay = shop.relay();
    let tx = shop.bus.begin().await.unwrap();
    let orders = Vec::from_iter((0..events).map(|number| OrderPlaced {
        number,
        customer: None,
    }));
    shop.bus.publish_all(&tx, &orders).await.unwrap();
    tx.commit().await.unwrap();
    shop.await_messages(events).await;
    relay.stop().await;
    (shop, pulls)
}

fn largest(pulls: &mut Subscriber) -> u64 {
    let pulls = std::iter::from_fn(|| pulls.next().now_or_never().flatten());
    // A stop sends a pull that is no JSON.
    let sizes = pulls
        .filter_map(|pull| serde_json::from_slice::<Value>(&pull.payload).ok()?["batch"].as_u64());
    sizes.max().unwrap()
}

async fn await_effects(shop: &Shop, at_least: i64) {
    eventually("the effects", DEADLINE, async || {
        let count = shop.count("effects").await;
        (count >= at_least).then_some(()).ok_or(count)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_that_slow_down_leave_their_surplus_to_another_process() {
    let (shop, mut pulls) = with_backlog(300).await;
    // The pause lets the first half last for several windows on each machine.
    let script = Script::new(|number, _| {
        if number < 150 {
            Act::Take(Duration::from_millis(10))
        } else {
            Act::AwaitRelease
        }
    });
    let first = shop.consumer(&script, consumer());
    await_effects(&shop, 150).await;
    assert!(largest(&mut pulls) > CONCURRENCY.into());

    let second = shop.consumer(&Script::always_ship(), consumer());
    await_effects(&shop, 300 - i64::from(CONCURRENCY)).await;
    second.stop().await;
    first.abort().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_stop_returns_the_surplus() {
    let (shop, _) = with_backlog(300).await;
    let script = Script::new(|_, _| Act::Take(Duration::from_millis(10)));
    let first = shop.consumer(&script, consumer());
    await_effects(&shop, 100).await;
    first.stop().await;

    let second = shop.consumer(&Script::always_ship(), consumer());
    await_effects(&shop, 300).await;
    second.stop().await;
    assert_eq!(shop.count("effects").await, 300);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_handlers_get_no_surplus() {
    let (shop, mut pulls) = with_backlog(10).await;
    let script = Script::new(|_, _| Act::Take(Duration::from_millis(600)));
    let running = shop.consumer(&script, consumer());
    await_effects(&shop, 10).await;
    running.stop().await;
    assert_eq!(largest(&mut pulls), u64::from(CONCURRENCY));
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledgements_share_a_confirmation() {
    let (shop, _) = with_backlog(100).await;
    let client = shop.nats.nats().connect().await;
    let acks = client.subscribe("$JS.ACK.>").await.unwrap();
    let jetstream = async_nats::jetstream::new(client);
    let stream = jetstream.get_stream("SHOP").await.unwrap();
    let running = shop.consumer(
        &Script::always_ship(),
        consumer().messages_per_transaction(20),
    );
    let acks = acks
        .filter(|ack| std::future::ready(ack.payload == "+ACK"))
        .take(100);
    let acks: Vec<_> = tokio::time::timeout(DEADLINE, acks.collect())
        .await
        .unwrap();
    running.stop().await;

    assert!(acks.iter().any(|ack| ack.reply.is_none()));
    let info = stream.consumer_info("shop_shipping").await.unwrap();
    assert_eq!(
        (info.ack_floor.stream_sequence, info.num_ack_pending),
        (100, 0)
    );
}
