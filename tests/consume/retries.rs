//! Many retries, and messages that wait for an operator.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use outbox::{Bus, DeadKeyPolicy, HandlerError, State, handler, handlers};
use outbox_tests::Database;

use super::{
    cell::{Broker, Cell, Mode},
    service::{Job, Step, jobs, third_has},
    world::World,
};
use crate::guarantees::shop::await_count;

/// Each call takes 50 ms. The state is the highest number that was seen.
#[handler(consumer = "worker")]
async fn call_slowly(job: Job, reached: State<Arc<AtomicI64>>) -> Result<(), HandlerError> {
    reached.fetch_max(job.number, SeqCst);
    tokio::time::sleep(Duration::from_millis(50)).await;
    match job.steps[..] {
        [] => Ok(()),
        _ => Err(HandlerError::unavailable("the carrier is down")),
    }
}

/// With their backoff alone, about 30 retries would use all of the consumer's time.
///
/// Set `RETRYING_MESSAGES` for another number than 1,200. It must exceed JetStream's default `max_ack_pending`.
async fn retries_do_not_stop_new_messages(broker: Broker) {
    let count = std::env::var("RETRYING_MESSAGES").map_or(1200, |count| count.parse().unwrap());
    let mut world = World::open(Cell {
        broker,
        mode: Mode::Plain,
        database: Database::Postgres,
    })
    .await;
    world.bus = Bus::new("shop", world.db.connection.clone());
    world
        .publish(&jobs(count + 1, |number| {
            Vec::from_iter((number <= count).then_some(Step::Unavailable))
        }))
        .await;
    let backoff = outbox::Backoff::fixed(Duration::from_millis(50));
    let consumer = handlers![call_slowly].options(move |options| options.backoff(backoff));
    let reached = Arc::<AtomicI64>::default();
    let running = world
        .start_runtime(
            world
                .bus
                .runtime()
                .state(reached.clone())
                .consumer(consumer),
        )
        .await;
    await_count("new messages", count + 1, async || reached.load(SeqCst)).await;
    running.stop().await.unwrap();
    assert_eq!(world.count("outbox_inbox").await, 1);
    world.assert_result([], &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_do_not_stop_new_messages_in_jetstream() {
    retries_do_not_stop_new_messages(Broker::JetStream).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_do_not_stop_new_messages_in_the_database() {
    retries_do_not_stop_new_messages(Broker::Database).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_blocked_key() {
    let world = World::open(Cell::of(Mode::Ordered, Database::Sqlite)).await;
    world.publish(&third_has(3, &Step::Reject)).await;
    let consumer = Mode::Ordered.consumer().on_dead_event(DeadKeyPolicy::Block);
    let running = world.start_consumer(consumer).await;
    world.until_stuck(&running, "block 1 ordering key").await;
    world.probe.repair();
    world.replay(&world.until_dead().await).await;
    world.finish(running, 1..=3, &[]).await;
}
