//! A consumer whose two handlers read two streams.

use async_nats::jetstream;
use outbox::{
    IntegrationEvent, JetStream,
    admin::{Action, Component, SubjectRemoval},
};
use outbox_tests::{Database, Operate, create_stream, eventually, nats_cluster};

use super::{
    cell::{Broker, Cell, Mode},
    job_service::{Job, Redo, Step, jobs, of_one_key, redos},
    world::{World, problems},
};
use crate::support::shop::DEADLINE;

/// A world with the stream `JOBS`.
async fn open(mode: Mode, database: Database) -> World {
    let mut world = World::open(Cell {
        library: crate::consume::cell::Library::SeaOrm,
        broker: Broker::JetStream,
        mode,
        database,
    })
    .await;
    let nats = world.nats.as_mut().unwrap();
    nats.jetstream.delete_stream("SHOP").await.unwrap();
    create_stream(&nats.jetstream, "JOBS", &[Job::SUBJECT]).await;
    nats.broker = JetStream::connect(nats.server.nats().url()).await.unwrap();
    world
}

fn jetstream(world: &World) -> &jetstream::Context {
    &world.nats.as_ref().unwrap().jetstream
}

async fn durables(world: &World, stream: &str) -> usize {
    let stream = jetstream(world).get_stream(stream).await.unwrap();
    stream.cached_info().state.consumer_count
}

async fn deploys(mode: Mode) {
    let world = open(mode, Database::Sqlite).await;
    create_stream(jetstream(&world), "REDOS", &[Redo::SUBJECT]).await;
    world.publish(&of_one_key([1])).await;
    world.publish(&redos([2])).await;
    let running = world.start().await;
    world.until_effects(1).await;
    world.finish(running, [1], &[]).await;

    // The added handler gets the older message. A retry and a dead letter come back to their consumer.
    let running = world.start_consumer(mode.larger_consumer()).await;
    let steps = |number| {
        Vec::from_iter(
            [(3, Step::Reject), (4, Step::RetryAfter)]
                .into_iter()
                .find(|it| it.0 == number)
                .map(|it| it.1),
        )
    };
    // In a batch with job 4, job 5 would wait for the requested delay, too.
    world.publish(&jobs(5, steps)[4..]).await;
    world.until_effects(3).await;
    world.publish(&jobs(4, steps)[2..]).await;
    world.publish(&redos(6..=20)).await;
    eventually("all but two", DEADLINE, async || {
        world.count("effects").await == 18
            && !world.probe.attempts(4).is_empty()
            && !world.dead_letters().await.is_empty()
    })
    .await;
    world.probe.repair();
    world.replay(&world.until_dead().await).await;
    world.until_effects(20).await;
    world.finish(running, 1..=20, &[]).await;

    world.publish(&jobs(21, |_| Vec::new())[20..]).await;
    // In an ordered consumer, each of these events will block its key.
    let mut unhandled = redos([22, 23]);
    unhandled[1].key = Some("two".to_owned());
    world.publish(&unhandled).await;
    let [progress] = &world.consumers().await[..] else {
        panic!("operators see one consumer")
    };
    assert_eq!(
        (&*progress.stream, progress.pending + progress.ack_pending),
        ("JOBS, REDOS", 3)
    );

    // The removed subject leaves no durable.
    let running = world.start().await;
    world
        .until("the dead letters", async || {
            world.dead_letters().await.len() == 2
        })
        .await;
    let removal = SubjectRemoval::new("worker", "shop.jobs.reopened");
    world
        .admin()
        .run(Action::RemoveSubject(removal), "ann", "")
        .await
        .unwrap();
    assert_eq!(durables(&world, "REDOS").await, 0);
    world.until_effects(21).await;
    // A letter that blocks its key stays in the queue.
    if mode != Mode::Ordered {
        world.settle(&running).await;
    }
    running.stop().await.unwrap();
    world.assert_result(1..=21, &["handler-removed"; 2]).await;
    assert_eq!(
        durables(&world, "REDOS").await,
        0,
        "no process creates it again"
    );

    let running = world.start_consumer(mode.larger_consumer()).await;
    world.until_effects(23).await;
    world.finish(running, 1..=23, &[]).await;
    world.remove_consumer("worker").await.unwrap();
    assert_eq!(
        durables(&world, "JOBS").await + durables(&world, "REDOS").await,
        0
    );
}

macro_rules! modes {
    ($($name:ident $mode:ident),+) => {
        mod a_consumer_of_two_streams_survives_failures_and_deploys {$(
            #[test]
            fn $name() {
                outbox_tests::block_on(Box::pin(super::deploys(super::Mode::$mode)));
            }
        )+}
    };
}

modes!(plain Plain, ordered Ordered, shared Shared, batch Batch, without_tx WithoutTransaction);

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_consumer_keeps_the_order_of_a_key_across_streams() {
    let world = open(Mode::Ordered, Database::Sqlite).await;
    create_stream(jetstream(&world), "REDOS", &[Redo::SUBJECT]).await;
    let publish = async |numbers: std::ops::RangeInclusive<i64>| {
        for number in numbers {
            match number % 12 {
                1 => world.publish(&redos([number])).await,
                _ => world.publish(&of_one_key([number])).await,
            }
        }
    };
    // More than a page, and then while the consumer runs.
    publish(1..=125).await;
    let running = world.start_consumer(Mode::Ordered.larger_consumer()).await;
    publish(126..=160).await;
    world.until_effects(160).await;
    assert_eq!(world.effects().await, Vec::from_iter(1..=160));
    world.finish(running, 1..=160, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_consumer_keeps_the_order_when_a_stream_comes_and_goes() {
    let world = open(Mode::Ordered, Database::Sqlite).await;
    let running = world.start_consumer(Mode::Ordered.larger_consumer()).await;
    world.publish(&of_one_key([1])).await;
    world.until_effects(1).await;
    create_stream(jetstream(&world), "REDOS", &[Redo::SUBJECT]).await;
    world.publish(&redos([2])).await;
    world.publish(&of_one_key([3])).await;
    world.until_effects(3).await;
    jetstream(&world).delete_stream("REDOS").await.unwrap();
    world.publish(&of_one_key([4])).await;
    world.until_effects(4).await;
    assert_eq!(world.effects().await, [1, 2, 3, 4]);
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_stream_is_a_problem_and_delays_no_other() {
    let world = open(Mode::WithoutTransaction, Database::Postgres).await;
    let consumer = Mode::WithoutTransaction.larger_consumer().concurrency(2);
    let running = world.start_consumer(consumer).await;
    let missing = "no stream carries subject `shop.jobs.reopened`";
    world.until_stuck(&running, missing).await;
    world.publish(&of_one_key([1])).await;
    world.until_effects(1).await;

    let busy = |_| vec![Step::Sleep(std::time::Duration::from_millis(150))];
    world.publish(&jobs(40, busy)[1..]).await;
    create_stream(jetstream(&world), "REDOS", &[Redo::SUBJECT]).await;
    world.publish(&redos(41..=60)).await;
    world.until_effects(60).await;
    world.settle(&running).await;
    assert_eq!(
        world
            .probe
            .most_at_once
            .load(std::sync::atomic::Ordering::SeqCst),
        2
    );

    // A pause holds for both streams.
    let (admin, worker) = (world.bus.admin(), || {
        Component::Consumer("worker".to_owned())
    });
    let admin = admin.broker(world.nats.as_ref().unwrap().broker.clone());
    admin.act(Action::Pause(worker())).await.unwrap();
    let is_paused = async || running.health().report().consumers[0].paused;
    world.until("the pause", is_paused).await;
    world.publish(&of_one_key([61])).await;
    world.publish(&redos([62])).await;
    let progress = world.consumers().await.remove(0);
    assert_eq!(progress.pending + progress.ack_pending, 2);
    admin.act(Action::Resume(worker())).await.unwrap();
    world.until_effects(62).await;

    jetstream(&world).delete_stream("REDOS").await.unwrap();
    world.until_stuck(&running, missing).await;
    world.publish(&of_one_key([63])).await;
    world.until_effects(63).await;
    running.stop().await.unwrap();
}

/// The only server of one stream is killed. An ordinary consumer continues with the other stream. Ordered ones wait, and say so.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_without_its_server_delays_only_ordered_consumers() {
    let mut world = open(Mode::Plain, Database::Sqlite).await;
    let servers = nats_cluster().await;
    let nats = world.nats.as_mut().unwrap();
    nats.jetstream = servers[0].nats().jetstream().await;
    for (name, subject, place) in [("JOBS", Job::SUBJECT, 0), ("REDOS", Redo::SUBJECT, 2)] {
        let config = serde_json::json!({ "name": name, "subjects": [subject], "placement": { "tags": [format!("place:{place}")] } });
        eventually("a stream", DEADLINE, async || {
            let answer = nats
                .jetstream
                .request::<_, _, serde_json::Value>(format!("STREAM.CREATE.{name}"), &config)
                .await;
            answer.is_ok_and(|answer| answer.get("error").is_none())
        })
        .await;
    }
    let broker = JetStream::builder().dead_letter_replicas(3);
    nats.broker = broker.connect(servers[0].nats().url()).await.unwrap();
    let ordered = Mode::Ordered.larger_consumer().named("ordered");
    let runtime = world.bus.runtime().consumer(ordered);
    let running = world
        .start_runtime(runtime.consumer(Mode::Plain.larger_consumer()))
        .await;
    world.publish(&redos([1])).await;
    world.until_effects(2).await;

    servers[2].kill();
    world.publish(&of_one_key([2])).await;
    world.until_effects(3).await;
    let late = Mode::Ordered
        .larger_consumer()
        .named("late")
        .independent_of("worker")
        .independent_of("ordered");
    let late = world.start_consumer(late).await;
    for (running, name) in [
        (&running, "`worker`"),
        (&running, "`ordered`"),
        (&late, "`late`"),
    ] {
        let names_both = |problem: &String| problem.contains(name) && problem.contains("`REDOS`");
        let is_reported = async || problems(running).iter().any(names_both);
        world.until("a problem in health", is_reported).await;
    }
    assert_eq!(world.effects().await, [1, 1, 2]);

    servers[2].restart().await;
    world.until_effects(6).await;
    eventually("clean health", DEADLINE, async || {
        problems(&running).is_empty() && problems(&late).is_empty()
    })
    .await;
    world.publish(&redos([3])).await;
    world.until_effects(9).await;
    running.stop().await.unwrap();
    late.stop().await.unwrap();
}
