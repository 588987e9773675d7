//! With `keep_confirmed`, what JetStream confirmed and then lost is published again, and nothing else is.

use std::time::Duration;

use async_nats::jetstream::stream::{Config, Placement, RetentionPolicy};
use outbox::{IntegrationEvent, JetStream, RelayOptions};
use outbox_tests::{
    Database, NatsServer, Proxy, TestDatabase, eventually, nats_cluster, on_every_database,
    sentences,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::support::shop::{DEADLINE, Running, Script, Shop, connect_to, relay, shipping};

const HOUR: Duration = Duration::from_secs(3600);

fn keeping() -> RelayOptions {
    relay().keep_confirmed(HOUR)
}

/// A shop whose stream has these settings.
async fn open(db: TestDatabase, change: impl FnOnce(&mut Config)) -> Shop {
    let shop = Shop::open(db).await;
    let mut config = Config {
        name: "SHOP".to_owned(),
        subjects: vec!["shop.>".to_owned()],
        ..Config::default()
    };
    change(&mut config);
    let jetstream = shop.nats.nats().jetstream().await;
    jetstream.delete_stream("SHOP").await.ok();
    jetstream.create_stream(config).await.unwrap();
    shop
}

/// Places orders and waits until all are published. Returns the last one's id.
async fn publish(shop: &Shop, orders: impl Iterator<Item = i64>) -> Uuid {
    let mut last = Uuid::nil();
    for number in orders {
        last = shop.order_for(number, Some("ann")).await;
    }
    shop.await_empty("outbox_event").await;
    last
}

/// The last sequence that the stream has given: one for each message that it ever stored.
async fn last_sequence(shop: &Shop) -> u64 {
    let jetstream = shop.nats.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.unwrap();
    stream.cached_info().state.last_sequence
}

async fn await_last_sequence(shop: &Shop, expected: u64) {
    eventually(
        "all in the stream",
        DEADLINE,
        async || match last_sequence(shop).await {
            last if last == expected => Ok(()),
            last => Err(format!("{last}, expected {expected}")),
        },
    )
    .await;
}

/// The power fails after 30 of 50 events are on disk, with a consumer that has handled all 50.
async fn lose_the_last_events(shop: &Shop) {
    let relay = shop.relay_with(keeping());
    let script = Script::always_ship();
    let consumer = shop.consumer(&script, shipping().ack_wait(Duration::from_secs(2)));
    publish(shop, 1..=30).await;
    shop.await_effects(1..=30).await;
    shop.await_empty("outbox_event").await;
    let saved = publish(shop, 31..=31).await;
    shop.await_effects(1..=31).await;
    shop.await_empty("outbox_event").await;
    shop.nats.await_written(&saved.to_string()).await;
    shop.nats.save();
    publish(shop, 32..=50).await;
    shop.await_effects(1..=50).await;
    shop.await_empty("outbox_event").await;
    assert_eq!(last_sequence(shop).await, 100, "50 orders, 50 shipments");
    shop.nats.lose_since_saved().await;
    await_last_sequence(shop, 100).await;
    publish(shop, 51..=55).await;
    shop.await_effects(1..=55).await;
    shop.await_empty("outbox_event").await;
    await_last_sequence(shop, 110).await;
    // nats-server 2.10 keeps counting a message as unacknowledged if a work queue removed it just before the power failed.
    eventually("all messages are acknowledged", DEADLINE, async || {
        shop.is_settled("shipping").await || shop.published().await.is_empty()
    })
    .await;
    assert!((1..=55).all(|number| script.starts(number) == 1));
    consumer.stop().await;
    relay.stop().await;
}

on_every_database! {
    /// The lost events are in the stream again, in their order, before any new one.
    async fn what_a_power_cut_took_is_published_again(db: TestDatabase) {
        let shop = open(db, |_| {}).await;
        lose_the_last_events(&shop).await;
        assert_eq!(shop.published().await, (1..=55).collect::<Vec<_>>());
    }

    /// The next relay finds what its predecessor had published.
    async fn the_next_relay_publishes_what_was_lost_meanwhile(db: TestDatabase) {
        let shop = open(db, |_| {}).await;
        let relay = shop.relay_with(keeping());
        let saved = publish(&shop, 1..=10).await;
        shop.nats.await_written(&saved.to_string()).await;
        shop.nats.save();
        publish(&shop, 11..=20).await;
        relay.stop().await;
        shop.nats.lose_since_saved().await;
        for number in 21..=25 {
            shop.order_for(number, Some("ann")).await;
        }
        let relay = shop.relay_with(keeping());
        await_last_sequence(&shop, 25).await;
        assert_eq!(shop.published().await, (1..=25).collect::<Vec<_>>());
        relay.stop().await;
    }

    /// A server that restarts with all its data gets nothing twice, though it has forgotten the ids.
    async fn nothing_is_published_again_if_nothing_was_lost(db: TestDatabase) {
        let shop = open(db, |stream| stream.duplicate_window = Duration::from_millis(100)).await;
        let relay = shop.relay_with(keeping());
        publish(&shop, 1..=50).await;
        for number in 51..=53 {
            shop.nats.stop().await;
            shop.nats.restart().await;
            publish(&shop, number..=number).await;
            assert_eq!(last_sequence(&shop).await, number.unsigned_abs());
        }
        assert_eq!(shop.published().await, (1..=53).collect::<Vec<_>>());
        relay.stop().await;
    }

    async fn kept_events_are_deleted_after_their_time(db: TestDatabase) {
        let shop = open(db, |_| {}).await;
        let relay = shop.relay_with(relay().keep_confirmed(Duration::from_secs(3)));
        publish(&shop, 1..=50).await;
        shop.await_empty("outbox_confirmed").await;
        assert_eq!(last_sequence(&shop).await, 50);
        relay.stop().await;
    }
}

/// The stream keeps the last message of each subject. That is the newest event again, and not one of those before it.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_message_of_a_subject_is_the_newest_event_again() {
    let db = Database::Sqlite.fresh().await;
    let shop = open(db, |stream| stream.max_messages_per_subject = 1).await;
    let relay = shop.relay_with(keeping());
    for lost in [11..=20, 31..=40] {
        let saved = publish(&shop, lost.start() - 10..=lost.start() - 1).await;
        shop.nats.await_written(&saved.to_string()).await;
        shop.nats.save();
        publish(&shop, lost.clone()).await;
        shop.nats.lose_since_saved().await;
        await_last_sequence(&shop, lost.end().unsigned_abs()).await;
        assert_eq!(shop.published().await, [*lost.end()]);
    }
    relay.stop().await;
}

/// A work queue removes what is handled, which is not lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_work_queue_gets_what_it_lost_and_not_what_was_handled() {
    let db = Database::Sqlite.fresh().await;
    let shop = open(db, |stream| stream.retention = RetentionPolicy::WorkQueue).await;
    lose_the_last_events(&shop).await;
    assert!(shop.published().await.is_empty());
}

/// The stream is gone with the server's disk. It is created again, and has the kept events.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_disk_is_filled_again() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let relay = shop.relay_with(keeping());
    publish(&shop, 1..=20).await;
    shop.nats.wipe().await;
    let jetstream = shop.nats.nats().jetstream().await;
    eventually("the stream", DEADLINE, async || {
        jetstream.get_stream("SHOP").await.ok()
    })
    .await;
    shop.await_published(1..=20).await;
    assert_eq!(shop.published().await, (1..=20).collect::<Vec<_>>());
    relay.stop().await;
}

/// Each connection begins with a look for lost events. Events flow all the same if it lives for a moment only.
#[tokio::test(flavor = "multi_thread")]
async fn events_flow_over_a_link_that_breaks_all_the_time() {
    let shop = open(Database::Sqlite.fresh().await, |_| {}).await;
    let proxy = Proxy::start(shop.nats.nats().url()).await;
    let broker = connect_to(&proxy.through(shop.nats.nats().url())).await;
    let relay = Running::start(shop.bus.runtime().broker(broker).relay(keeping()));
    for number in 1..=4 {
        proxy.reset().await;
        publish(&shop, number..=number).await;
    }
    assert_eq!(last_sequence(&shop).await, 4, "each once");
    assert_eq!(shop.published().await, (1..=4).collect::<Vec<_>>());
    relay.stop().await;
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "mail.sent")]
struct MailSent {}

/// A shop that uses only the first server of a cluster. That server has the stream `MAIL`, and the last one has `SHOP`.
/// Returns the other two servers, too.
async fn open_on_a_cluster() -> (Shop, Vec<NatsServer>) {
    let mut servers = nats_cluster().await;
    let first = servers.remove(0);
    let jetstream = first.nats().jetstream().await;
    for (name, place) in [("MAIL", "place:0"), ("SHOP", "place:2")] {
        let config = Config {
            name: name.to_owned(),
            subjects: vec![format!("{}.>", name.to_lowercase())],
            placement: Some(Placement {
                cluster: None,
                tags: vec![place.to_owned()],
            }),
            ..Config::default()
        };
        eventually("a stream", DEADLINE, async || {
            jetstream.create_stream(config.clone()).await
        })
        .await;
    }
    let broker = JetStream::builder()
        .connect(first.nats().url())
        .await
        .unwrap();
    (
        Shop::open_on(Database::Sqlite.fresh().await, first, broker).await,
        servers,
    )
}

/// Publishes 20 orders, and cuts the power of their server when it has 10 of them on disk.
async fn cut_the_power(shop: &Shop, server: &NatsServer) {
    let saved = publish(shop, 1..=10).await;
    server.await_written(&saved.to_string()).await;
    server.save();
    publish(shop, 11..=20).await;
    server.kill();
    for number in 21..=35 {
        shop.order_for(number, Some("ann")).await;
    }
}

/// The relay connects while a stream's server is still down. Only this stream waits, and its events stay beyond their time.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_boots_late_gets_its_lost_events_first() {
    let (shop, servers) = open_on_a_cluster().await;
    let relay = shop.relay_with(keeping());
    cut_the_power(&shop, &servers[1]).await;
    relay.stop().await;
    let relay = shop.relay_with(keeping().keep_confirmed(Duration::from_millis(100)));
    let tx = shop.bus.begin().await.unwrap();
    shop.bus.publish(&tx, &MailSent {}).await.unwrap();
    tx.commit().await.unwrap();
    shop.await_empty("outbox_event WHERE subject = 'mail.sent'")
        .await;
    shop.await_empty("outbox_confirmed WHERE stream = 'MAIL'")
        .await;
    assert_eq!(shop.count("outbox_confirmed").await, 20);
    let problems = || sentences(&relay.health.report()).join("\n");
    eventually("a problem", DEADLINE, async || {
        problems().contains("whether stream `SHOP` has lost")
    })
    .await;

    servers[1].lose_since_saved().await;
    shop.await_empty("outbox_event").await;
    assert_eq!(shop.published().await, (1..=35).collect::<Vec<_>>());
    eventually("only the notice of the loss", DEADLINE, async || {
        let report = relay.health.report();
        matches!(&report.problems[..], [only] if only.is_notice())
            && problems().contains("had lost 10 events")
    })
    .await;

    relay.stop().await;
}

/// The relay's own server stays up, so the relay never reconnects.
#[tokio::test(flavor = "multi_thread")]
async fn a_loss_on_another_server_of_the_cluster_is_found() {
    let (shop, servers) = open_on_a_cluster().await;
    let relay = shop.relay_with(keeping());
    cut_the_power(&shop, &servers[1]).await;
    servers[1].lose_since_saved().await;
    shop.await_empty("outbox_event").await;
    assert_eq!(shop.published().await, (1..=35).collect::<Vec<_>>());
    relay.stop().await;
}

/// The stream is replaced between two events, so quickly that the relay sees no failure.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_replaced_under_a_busy_relay_is_filled_again() {
    let shop = open(Database::Sqlite.fresh().await, |_| {}).await;
    let jetstream = shop.nats.nats().jetstream().await;
    let relay = shop.relay_with(keeping());
    publish(&shop, 1..=3).await;
    jetstream.delete_stream("SHOP").await.unwrap();
    outbox_tests::create_stream(&jetstream, "SHOP", &["shop.>"]).await;
    publish(&shop, 4..=20).await;
    shop.await_published(1..=20).await;
    relay.stop().await;
}
