//! A consumer continues at its recorded position, after the deletion of its durable or a kill.

use std::time::Duration;

use outbox::{
    Backoff,
    admin::{MessageFilter, MessageState},
};
use outbox_tests::{Database, Periods, eventually, nats_cluster, set_periods};
use sea_orm::ConnectionTrait;

use super::support::{
    Mode, assert_shipped_once, await_no_error, delete_durable, in_both_modes, pass_two_watches,
    runtime, start,
};
use crate::support::shop::{Act, DEADLINE, Running, Script, Shop, connect};

async fn ship_ten_orders(shop: &Shop) {
    for number in 1..=10 {
        shop.order_for(number, Some("ann")).await;
    }
    assert_shipped_once(shop, 10).await;
}

/// Empties the inbox as its retention does, and deletes the durable. Places one further order.
async fn forget_and_delete(shop: &Shop) {
    let db = &shop.db.connection;
    let forgotten = db.execute_unprepared("DELETE FROM outbox_inbox").await;
    assert_eq!(forgotten.unwrap().rows_affected(), 10);
    delete_durable(shop).await;
    shop.order_for(11, Some("ann")).await;
}

async fn a_durable_that_is_deleted_under_its_process_repeats_nothing(mode: Mode) {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let consumer = start(&shop, mode).await;
    ship_ten_orders(&shop).await;
    pass_two_watches().await;
    forget_and_delete(&shop).await;
    assert_shipped_once(&shop, 11).await;
    await_no_error(&shop.bus, &shop.nats).await;
    consumer.stop().await.unwrap();
}

in_both_modes!(a_durable_that_is_deleted_under_its_process_repeats_nothing);

async fn delete_between_two_processes(shop: &Shop, mode: Mode) {
    let consumer = start(shop, mode).await;
    ship_ten_orders(shop).await;
    consumer.stop().await.unwrap();
    forget_and_delete(shop).await;
    let consumer = start(shop, mode).await;
    assert_shipped_once(shop, 11).await;
    await_no_error(&shop.bus, &shop.nats).await;
    consumer.stop().await.unwrap();
}

async fn a_durable_that_is_deleted_after_a_stop_repeats_nothing(mode: Mode) {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    Box::pin(delete_between_two_processes(&shop, mode)).await;
}

in_both_modes!(a_durable_that_is_deleted_after_a_stop_repeats_nothing);

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_gets_three_replicas_and_continues_a_deleted_durable() {
    let mut servers = nats_cluster().await;
    let jetstream = servers[0].nats().jetstream().await;
    let probe = async_nats::jetstream::stream::Config {
        name: "PROBE".to_owned(),
        num_replicas: 3,
        ..Default::default()
    };
    eventually("a cluster of three", DEADLINE, async || {
        jetstream.create_stream(probe.clone()).await
    })
    .await;
    let first = servers.remove(0);
    let broker = connect(&first).await;
    let shop = Shop::open_on(Database::Postgres.fresh().await, first, broker).await;
    start(&shop, Mode::Plain).await.stop().await.unwrap();
    for name in ["SHOP", "OUTBOX_DLQ_shop"] {
        let stream = jetstream.get_stream(name).await.unwrap();
        assert_eq!(stream.cached_info().config.num_replicas, 3, "{name}");
    }
    Box::pin(delete_between_two_processes(&shop, Mode::Plain)).await;
}

/// The killed process has recorded no position after the failures, so a new durable delivers these messages again.
async fn reading_again_runs_no_dead_letter_and_no_early_retry(mode: Mode) {
    const HOUR: Duration = Duration::from_hours(1);
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let script = Script::new(|number, _| match number {
        2 => Act::Reject,
        3 => Act::Fail,
        _ => Act::Ship,
    });
    let consumer = || {
        mode.consumer()
            .options(|it| it.backoff(Backoff::fixed(HOUR)))
    };
    let order = async |number: i64| shop.order_for(number, Some(&number.to_string())).await;
    let watch = Periods::current().consumer_watch;
    set_periods(|periods| periods.consumer_watch = HOUR);
    let killed = Running::start(runtime(&shop, &script, consumer()).await);
    for number in 1..=4 {
        order(number).await;
    }
    shop.await_effects([1, 4]).await;
    shop.await_dead_letters(1).await;
    let admin = shop.bus.admin().broker(shop.broker.clone());
    eventually("a message that waits for its retry", DEADLINE, async || {
        let all = MessageFilter::default();
        let retrying = admin.messages(MessageState::Retrying, &all).await;
        retrying.unwrap().len() == 1
    })
    .await;
    shop.crash_relay(killed).await;
    let age = "UPDATE outbox_process SET heartbeat_at = heartbeat_at - interval '2 minutes'";
    shop.db.connection.execute_unprepared(age).await.unwrap();

    delete_durable(&shop).await;
    set_periods(|periods| periods.consumer_watch = watch);
    let next = runtime(&shop, &script, consumer()).await;
    let next = next.start().await.unwrap();
    order(5).await;
    shop.await_effects([1, 4, 5]).await;
    // The stop waits for the messages in flight.
    next.stop().await.unwrap();
    assert_eq!([1, 2, 3, 4, 5].map(|number| script.starts(number)), [1; 5]);
    assert_eq!(shop.dead_letters().await.len(), 1);
}

in_both_modes!(reading_again_runs_no_dead_letter_and_no_early_retry);
