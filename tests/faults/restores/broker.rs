//! The files of NATS return to an earlier state, as after a power failure.

use outbox_tests::{Database, NatsConfig, NatsServer};

use super::support::{
    Mode, Publisher, assert_shipped_once, await_no_error, await_notice, in_both_modes, start,
};
use crate::support::shop::Shop;

/// Ships the first order, and saves the files of NATS.
async fn save_after_one_order(shop: &Shop, web: &Publisher, mode: Mode) {
    let consumer = start(shop, mode).await;
    let id = web.publish([1]).await;
    assert_shipped_once(shop, 1).await;
    shop.await_empty("outbox_event").await;
    consumer.stop().await.unwrap();
    shop.nats.await_written(&id.to_string()).await;
    shop.nats.freeze();
    shop.nats.save();
    shop.nats.thaw();
}

async fn events_that_wait_for_their_consumer_survive_a_power_failure(mode: Mode) {
    Box::pin(survive_a_power_failure(
        Shop::open(Database::Postgres.fresh().await).await,
        mode,
    ))
    .await;
}

async fn survive_a_power_failure(shop: Shop, mode: Mode) {
    let web = Publisher::open("web").await;
    let relay = web.start(&shop.nats).await;
    save_after_one_order(&shop, &web, mode).await;
    web.publish(2..=21).await;
    shop.nats.lose_since_saved().await;
    let consumer = start(&shop, mode).await;
    assert_shipped_once(&shop, 21).await;
    await_notice(&relay).await;
    await_no_error(&web.bus, &shop.nats).await;
    await_no_error(&shop.bus, &shop.nats).await;
    consumer.stop().await.unwrap();
    relay.stop().await.unwrap();
}

in_both_modes!(events_that_wait_for_their_consumer_survive_a_power_failure);

/// The recorded position lies among the lost messages. The stream has passed it again when the consumer starts.
async fn sequences_that_another_publisher_reuses_hide_no_event(mode: Mode) {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let web = Publisher::open("web").await;
    let relay = web.start(&shop.nats).await;
    save_after_one_order(&shop, &web, mode).await;
    let consumer = start(&shop, mode).await;
    web.publish(2..=6).await;
    assert_shipped_once(&shop, 6).await;
    consumer.stop().await.unwrap();
    web.publish(7..=21).await;
    relay.stop().await.unwrap();
    shop.nats.lose_since_saved().await;

    let app = Publisher::open("app").await;
    let other_relay = app.start(&shop.nats).await;
    app.publish(22..=55).await;
    let relay = web.start(&shop.nats).await;
    let consumer = start(&shop, mode).await;
    assert_shipped_once(&shop, 55).await;
    await_notice(&relay).await;
    await_no_error(&shop.bus, &shop.nats).await;
    for running in [consumer, relay, other_relay] {
        running.stop().await.unwrap();
    }
}

in_both_modes!(sequences_that_another_publisher_reuses_hide_no_event);

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_is_seen_without_room_for_a_temporary_consumer() {
    let limits = "accounts: { SHOP: { jetstream: { max_consumers: 1 }, users: [{ user: shop, password: shop }] } }\nno_auth_user: shop";
    let nats = NatsServer::start_with(NatsConfig::default().extra(limits)).await;
    let shop = Shop::open_with(Database::Postgres.fresh().await, nats).await;
    Box::pin(survive_a_power_failure(shop, Mode::Plain)).await;
}
