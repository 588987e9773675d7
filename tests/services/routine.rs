//! A restart, an outage and a deploy call no finished handler again, pause nothing, replace nothing, and leave no alarm.

use std::{collections::BTreeSet, time::Duration};

use outbox::{Consumer, Context, HandlerError, StartAt, State, handler, handlers};
use outbox_tests::{Database, Postgres, set_periods, test_on};

use super::{
    scene::{HELD, Scene, await_silence, confirm_or_wait, pass_two_watches},
    support::{InvoiceSent, OrderPlaced, Outside, confirm, count, database, execute, remind, stop},
};

#[handler(consumer = "calls")]
async fn call(
    order: OrderPlaced,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    tokio::time::sleep(Duration::from_millis(20)).await;
    outside.call(format!("{} {}", cx.consumer(), order.number));
    Ok(())
}

fn assert_each_once(calls: &[String]) {
    let mut seen = BTreeSet::new();
    let repeated = Vec::from_iter(calls.iter().filter(|call| !seen.insert(*call)));
    assert_eq!(repeated, [""; 0]);
}

fn calling(name: &'static str) -> Consumer {
    handlers![call].named(name)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_restart_under_traffic_repeats_no_call() {
    restart_under_traffic(vec![
        calling("plain"),
        calling("ordered").ordered(),
        calling("bare").without_inbox(),
    ])
    .await;
}

/// This fails on a loaded machine: the deletion from the queue can fail in the restart, and one call repeats.
#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_consumer_without_an_inbox_outlasts_a_restart() {
    restart_under_traffic(vec![calling("both").ordered().without_inbox()]).await;
}

async fn restart_under_traffic(consumers: Vec<Consumer>) {
    let server = Postgres::start().await;
    let scene = Scene::on(&server.create_database().await).await;
    let count = consumers.len();
    let running = scene.shop.try_start(consumers).await.unwrap();
    let durables = scene.durables().await;
    scene.place(0..60).await;
    scene.shop.outside.await_calls(35 * count).await;
    server.stop().await;
    scene.place(60..80).await;
    server.restart().await;
    scene.shop.outside.await_calls(80 * count).await;
    pass_two_watches().await;
    await_silence(&running).await;
    stop([running]).await;
    assert_each_once(&scene.shop.outside.calls());
    assert_eq!(scene.durables().await, durables);
}

/// The killed server has lost no commit.
#[tokio::test(flavor = "multi_thread")]
async fn restarts_behind_a_waiting_message_deliver_nothing_again() {
    let server = Postgres::start().await;
    let scene = Scene::on(&server.create_database().await).await;
    let running = scene
        .shop
        .start(handlers![confirm_or_wait].start_at(StartAt::Now))
        .await;
    let durables = scene.durables().await;
    scene.place(HELD..100).await;
    scene
        .web
        .publish(&Vec::from_iter(
            (1000..1020).map(|number| InvoiceSent { number }),
        ))
        .await;
    scene.place(100..101).await;
    scene.await_mails(0..101).await;
    stop([running]).await;
    // The added handler gets none of the invoices before its start.
    let running = scene
        .shop
        .start(handlers![confirm_or_wait, remind].start_at(StartAt::Now))
        .await;

    server.stop().await;
    server.restart().await;
    pass_two_watches().await;
    server.restart().await;
    scene.place(101..102).await;
    scene.await_mails(0..102).await;
    pass_two_watches().await;
    await_silence(&running).await;
    stop([running]).await;
    scene.await_mails(0..102).await;
    assert_eq!(scene.shop.outside.calls(), ["delivery 1"]);
    assert_eq!(scene.durables().await, durables);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_outage_pauses_nothing() {
    let server = Postgres::start().await;
    let mut scene = Scene::on(&server.create_database().await).await;
    set_periods(|periods| periods.longest_repeat = Duration::from_millis(100));
    let running = scene.shop.start(handlers![confirm]).await;
    scene.place(0..5).await;
    scene.await_mails(0..5).await;
    server.stop().await;
    scene.place(5..10).await;
    pass_two_watches().await;
    scene.place(10..15).await;
    server.restart().await;
    scene.await_mails(0..15).await;
    pass_two_watches().await;
    await_silence(&running).await;
    stop([running]).await;
    scene.new_process().await;
    assert_eq!(count(&scene.shop.db, "outbox_pause").await, 0);
}

/// The first process is dropped, so it records no last position.
async fn deploy(kind: Database, count: usize) {
    let mut scene = Scene::with(database(kind).await).await;
    let consumers = || {
        (0..count).map(|number| -> Consumer {
            let consumer = handlers![call].named(format!("c{number}"));
            if number % 4 == 0 {
                consumer.ordered()
            } else {
                consumer
            }
        })
    };
    let dropped = scene.shop.try_start(consumers()).await.unwrap();
    let durables = scene.durables().await;
    scene.place(0..3).await;
    scene.shop.outside.await_calls(3 * count).await;
    scene.await_acknowledged(0).await;
    drop(dropped);

    scene.new_process().await;
    let old = scene.shop.try_start(consumers()).await.unwrap();
    scene.place(3..6).await;
    scene.new_process().await;
    let new = scene.shop.try_start(consumers()).await.unwrap();
    await_silence(&old).await;
    stop([old]).await;
    scene.place(6..9).await;
    scene.shop.outside.await_calls(9 * count).await;
    await_silence(&new).await;
    stop([new]).await;
    assert_each_once(&scene.shop.outside.calls());
    assert_eq!(scene.durables().await, durables);
}

async fn a_deploy_replaces_no_durable(kind: Database) {
    deploy(kind, 8).await;
}
test_on!(a_deploy_replaces_no_durable: postgres, mariadb, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_of_two_hundred_consumers_replaces_no_durable() {
    deploy(Database::Postgres, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_that_adds_the_inbox_repeats_no_call() {
    let mut scene = Scene::with(database(Database::Postgres).await).await;
    set_periods(|periods| periods.consumer_watch = Duration::from_hours(1));
    let old = scene.shop.start(handlers![call].without_inbox()).await;
    scene.place(0..10).await;
    scene.shop.outside.await_calls(10).await;
    scene.await_acknowledged(0).await;
    scene.new_process().await;
    // The stop ends a comparison that is due.
    stop([scene.shop.start(handlers![call]).await]).await;
    assert_eq!(count(&scene.shop.db, "outbox_queue_message").await, 0);
    stop([old]).await;
    assert_each_once(&scene.shop.outside.calls());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_moves_fifty_thousand_dead_letters() {
    let scene = Scene::with(database(Database::Postgres).await).await;
    let db = &scene.shop.db;
    execute(db, "INSERT INTO closed VALUES (1)").await;
    let running = scene.shop.start(handlers![confirm]).await;
    scene.place(0..1).await;
    scene.shop.await_letters(&["rejected"]).await;
    stop([running]).await;
    let same = "service, consumer, state, subject, headers, payload, stored_at, origin_stream, reason, error, attempts, deliveries, dead_at, replays";
    let more = format!(
        "INSERT INTO outbox_dead_letter (fingerprint, message_id, origin_seq, {same}) \
         SELECT gen_random_uuid(), gen_random_uuid(), later, {same} FROM outbox_dead_letter, generate_series(2, 50000) AS later; \
         DELETE FROM closed"
    );
    execute(db, &more).await;
    let running = scene
        .shop
        .start(handlers![confirm].named("letters").moved_from("mails"))
        .await;
    scene.place(1..2).await;
    scene.await_mails(1..2).await;
    assert_eq!(
        count(db, "outbox_dead_letter WHERE consumer LIKE '%letters'").await,
        50_000
    );
    stop([running]).await;
}
