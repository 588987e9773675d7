//! A stream's limits delete messages that a consumer has not handled.

use std::time::Duration;

use async_nats::jetstream::stream::Config;
use outbox::admin::{Action, Component};
use outbox_tests::{Database, Operate, eventually};

use super::{
    cell::{Broker, Cell, Library, Mode},
    job_service::{Step, jobs, redos},
    world::World,
};
use crate::support::shop::DEADLINE;

const LIMITS: [fn(&mut Config); 4] = [
    |stream| stream.max_age = Duration::from_secs(6),
    |stream| stream.max_messages = 40,
    |stream| stream.max_bytes = 12_000,
    |stream| stream.max_messages_per_subject = 20,
];

/// A world whose consumer has run once, and whose stream has a limit.
async fn open(limit: fn(&mut Config)) -> World {
    let mut world = World::open(Cell {
        library: Library::SeaOrm,
        broker: Broker::JetStream,
        mode: Mode::Plain,
        database: Database::Sqlite,
    })
    .await;
    let running = world.start().await;
    eventually("an observation", DEADLINE, async || {
        world.count("outbox_loss").await == 1
    })
    .await;
    running.stop().await.unwrap();
    let jetstream = &world.nats.as_ref().unwrap().jetstream;
    let mut config = jetstream
        .get_stream("SHOP")
        .await
        .unwrap()
        .cached_info()
        .config
        .clone();
    config.duplicate_window = Duration::from_secs(1);
    config.discard = async_nats::jetstream::stream::DiscardPolicy::Old;
    limit(&mut config);
    let asked = outbox::StreamSpec::new("SHOP", ["shop.>"]).setting("discard", "old".into());
    let asked = asked.setting(
        "max_msgs_per_subject",
        config.max_messages_per_subject.into(),
    );
    jetstream.update_stream(config).await.unwrap();
    // A limit per subject keeps this message, so the stream's first sequence does not move.
    let rare = jetstream.publish("shop.jobs.rare", "{}".into()).await;
    rare.unwrap().await.unwrap();
    let nats = world.nats.as_mut().unwrap();
    let broker = outbox::JetStream::builder().stream(asked);
    nats.broker = broker.connect(nats.server.nats().url()).await.unwrap();
    world
}

/// Publishes steadily, with messages of another subject in between, until `is_done`.
async fn publish_until(world: &World, is_done: impl AsyncFn() -> bool) {
    let all = jobs(600, |_| Vec::new());
    for job in &all {
        world.publish(std::slice::from_ref(job)).await;
        world.publish(&redos([job.number])).await;
        if is_done().await {
            return;
        }
        // The pace is part of the input: no observation sees the whole stream replaced.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    panic!("no loss is reported");
}

async fn is_reported(world: &World) -> bool {
    world.count("outbox_loss WHERE reason IS NOT NULL").await == 1
}

#[tokio::test(flavor = "multi_thread")]
async fn each_limit_is_reported_during_a_pause_while_publishing_continues() {
    futures_util::future::join_all(LIMITS.map(async |limit| {
        let world = open(limit).await;
        let worker = || Component::Consumer("worker".to_owned());
        world.admin().act(Action::Pause(worker())).await.unwrap();
        let running = world.start().await;
        publish_until(&world, async || is_reported(&world).await).await;

        world.admin().act(Action::Resume(worker())).await.unwrap();
        world
            .until("the rest", async || world.is_settled().await)
            .await;
        let problems = world.admin().overview().await.problems;
        assert!(
            problems.iter().any(|it| it.code() == "messages-lost"),
            "{problems:?}"
        );
        running.stop().await.unwrap();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_limit_is_reported_after_a_time_without_a_process() {
    futures_util::future::join_all(LIMITS.map(async |limit| {
        let world = open(limit).await;
        let jetstream = &world.nats.as_ref().unwrap().jetstream;
        let first_is_gone = async || {
            jetstream
                .get_stream("SHOP")
                .await
                .unwrap()
                .get_raw_message(2)
                .await
                .is_err()
        };
        publish_until(&world, first_is_gone).await;

        let running = world.start().await;
        eventually("the report", DEADLINE, async || is_reported(&world).await).await;
        running.stop().await.unwrap();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_limit_is_reported_when_it_deletes_a_message_that_waits_for_a_retry() {
    // A message that `max_age` would delete becomes a dead letter.
    let [_, others @ ..] = LIMITS;
    futures_util::future::join_all(others.map(async |limit| {
        let world = open(limit).await;
        let running = world.start_on_real_clock(Mode::Plain.consumer()).await;
        let waiting = || vec![Step::UnavailableFor(Duration::from_hours(1))];
        world.publish(&jobs(1, |_| waiting())).await;
        eventually("the failure", DEADLINE, async || {
            world
                .count("outbox_attempt WHERE next_attempt_at IS NOT NULL")
                .await
                == 1
        })
        .await;
        // The consumer keeps up, so no limit deletes another message before it is handled.
        for job in &jobs(50, |_| Vec::new())[1..] {
            world.publish(std::slice::from_ref(job)).await;
            world.await_effects(job.number - 1).await;
        }

        let reason = "outbox_loss WHERE reason LIKE '%1 message that waited for a retry'";
        eventually("the report", DEADLINE, async || {
            world.count(reason).await == 1 && world.count("outbox_attempt").await == 0
        })
        .await;
        running.stop().await.unwrap();
    }))
    .await;
}
