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
    cell::{Broker, Cell, Library, Mode},
    job_service::{Job, Step, jobs, third_has},
    world::World,
};
use crate::support::shop::await_count;

/// The part of a failed attempt that takes the time.
#[derive(Clone, Copy)]
enum Slow {
    Handler,
    AttemptLog,
    Fetch,
}

/// Each call takes `pause`. `reached` is the highest number that was seen.
struct Carrier {
    pause: Duration,
    reached: AtomicI64,
}

#[handler(consumer = "worker")]
async fn call_carrier(job: Job, carrier: State<Arc<Carrier>>) -> Result<(), HandlerError> {
    carrier.reached.fetch_max(job.number, SeqCst);
    tokio::time::sleep(carrier.pause).await;
    match job.steps[..] {
        [] => Ok(()),
        _ => Err(HandlerError::unavailable("the carrier is down")),
    }
}

/// Each UPDATE of `table` that contains `text` takes 600 ms longer.
async fn delay_updates(world: &World, table: &str, text: &str) {
    let sql = format!(
        "CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
           IF current_query() LIKE '%{text}%' THEN PERFORM pg_sleep(0.6); END IF; RETURN NULL; \
         END $$; \
         CREATE TRIGGER delay AFTER UPDATE ON {table} EXECUTE FUNCTION delay()"
    );
    world.run(&sql).await;
}

/// `count` messages fail, and their backoff alone would use all of the consumer's time. The message behind them is handled.
async fn retries_do_not_stop_new_messages(broker: Broker, slow: Slow, count: i64) {
    let mut world = World::open(Cell {
        library: Library::SeaOrm,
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
    let mut pause = Duration::ZERO;
    match slow {
        Slow::Handler => pause = Duration::from_millis(50),
        Slow::AttemptLog => delay_updates(&world, "outbox_attempt", "receipt =").await,
        Slow::Fetch => delay_updates(&world, "outbox_queue_claim", "deliveries + 1").await,
    }
    let backoff = outbox::Backoff::fixed(Duration::from_millis(50));
    let consumer = handlers![call_carrier].options(move |options| options.backoff(backoff));
    let carrier = Arc::new(Carrier {
        pause,
        reached: AtomicI64::new(0),
    });
    let running = world
        .start_runtime(
            world
                .bus
                .runtime()
                .state(carrier.clone())
                .consumer(consumer),
        )
        .await;
    await_count("new messages", count + 1, async || {
        carrier.reached.load(SeqCst)
    })
    .await;
    running.stop().await.unwrap();
    assert_eq!(world.count("outbox_inbox").await, 1);
    world.assert_result([], &[]).await;
}

/// More than JetStream's default `max_ack_pending`. Set `RETRYING_MESSAGES` for another number.
fn many() -> i64 {
    std::env::var("RETRYING_MESSAGES").map_or(1200, |count| count.parse().unwrap())
}

mod many_retries_do_not_stop_new_messages {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn jetstream() {
        retries_do_not_stop_new_messages(Broker::JetStream, Slow::Handler, many()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database() {
        retries_do_not_stop_new_messages(Broker::Database, Slow::Handler, many()).await;
    }
}

mod retries_with_slow_statements_do_not_stop_new_messages {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn jetstream() {
        retries_do_not_stop_new_messages(Broker::JetStream, Slow::AttemptLog, 100).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database() {
        retries_do_not_stop_new_messages(Broker::Database, Slow::Fetch, 100).await;
    }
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
