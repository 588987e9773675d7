//! A backlog of large messages is read in pages that have a bound in bytes.

use std::{sync::Arc, time::Duration};

use outbox::{
    Bus, Consumer, HandlerError, Replace, State,
    admin::{Action, MessageFilter},
    handler, handlers,
};
use outbox_tests::{AnswerMeter, Database, Operate, eventually};
use parking_lot::Mutex;

use super::support::{Workers, job, on_each_broker, worker};
use crate::{
    consume::{
        cell::{Cell, Mode},
        job_service::{Job, Step},
        publish::message,
        world::World,
    },
    support::shop::{DEADLINE, await_count},
};

const MESSAGES: i64 = 24;
const MESSAGE_BYTES: usize = 500_000;
/// A page has 4 MiB.
const LARGEST_ANSWER: usize = 5 << 20;

/// Stores jobs that have different ids. With `are_equal`, they have the same payload.
async fn store_large(world: &World, key: impl Fn(i64) -> i64, are_equal: bool, step: Option<Step>) {
    for number in 1..=MESSAGES {
        let key = key(number).to_string();
        let mut stored = message(&job(number, &key, &[]));
        let mut steps = vec![Step::Sql("x".repeat(MESSAGE_BYTES))];
        steps.extend(step.clone());
        let content = job(if are_equal { 0 } else { number }, &key, &steps);
        stored.payload = serde_json::to_vec(&content).unwrap().into();
        assert!(world.store(stored).await);
    }
}

/// The consumer `worker` and its operator, whose connections are measured.
struct Metered {
    workers: Workers,
    meter: AnswerMeter,
    bus: Bus,
}

impl Metered {
    async fn open(database: Database) -> Self {
        let workers = Workers::open(Cell::of(Mode::Plain, database)).await;
        let meter = AnswerMeter::start(&workers.world.db.url).await;
        let bus = Bus::new(
            "shop",
            sea_orm::Database::connect(&meter.url).await.unwrap(),
        );
        Self {
            workers,
            meter,
            bus,
        }
    }

    async fn start(&mut self, consumer: Consumer) {
        let runtime = self
            .bus
            .runtime()
            .broker(self.bus.broker())
            .consumer(consumer);
        let running = runtime.state(Arc::clone(&self.workers.calls)).start().await;
        self.workers.processes.push(running.unwrap());
    }

    fn assert_bounded(&self, what: &str) {
        let largest = self.meter.largest();
        assert!(largest < LARGEST_ANSWER, "{what}: {largest} bytes");
    }
}

async fn large_messages_are_replaced_in_pages(database: Database) {
    for replace in [Replace::AnyPayload, Replace::EqualPayload] {
        let mut metered = Metered::open(database).await;
        store_large(&metered.workers.world, |_| 7, true, None).await;
        metered.start(worker().latest_per_key(replace)).await;
        metered.workers.until_calls(1).await;
        metered.workers.settle().await;
        metered.workers.stop().await;
        assert_eq!(metered.workers.calls.started().len(), 1);
        metered.assert_bounded(&format!("{replace:?}"));
    }
}

outbox_tests::test_on!(large_messages_are_replaced_in_pages: postgres, mariadb, mysql);

async fn large_messages_are_fetched_listed_and_replayed_in_pages(database: Database) {
    let mut metered = Metered::open(database).await;
    store_large(
        &metered.workers.world,
        |number| number,
        false,
        Some(Step::RejectOnce),
    )
    .await;
    metered.start(worker().concurrency_per_key(1)).await;
    metered
        .workers
        .until_rows("outbox_dead_letter", MESSAGES)
        .await;
    metered.workers.stop().await;
    metered.assert_bounded("the fetch");

    let admin = metered.bus.admin().broker(metered.bus.broker());
    let all = MessageFilter::default;
    assert_eq!(
        admin.dead_letters(&all()).await.unwrap().len() as i64,
        MESSAGES
    );
    metered.assert_bounded("the list");

    for letter in admin.dead_letters(&all()).await.unwrap() {
        assert!(admin.replay(letter.id).await.unwrap());
    }
    metered.start(worker().concurrency_per_key(1)).await;
    metered.workers.until_rows("outbox_dead_letter", 0).await;
    metered.workers.stop().await;
    metered.assert_bounded("the replay");
}

outbox_tests::test_on!(large_messages_are_fetched_listed_and_replayed_in_pages: postgres, mariadb, mysql);

async fn large_messages_are_cancelled_in_pages(database: Database) {
    let mut metered = Metered::open(database).await;
    metered.start(worker()).await;
    metered
        .workers
        .until_rows("outbox_queue WHERE state = 'live'", 1)
        .await;
    metered.workers.stop().await;
    store_large(&metered.workers.world, |number| number, false, None).await;

    let admin = metered.bus.admin().broker(metered.bus.broker());
    let all = || MessageFilter::for_consumer("worker");
    assert!(admin.act(Action::Cancel(all().into())).await.unwrap());
    metered.assert_bounded("the cancellation");
    assert_eq!(
        admin.discarded(&all()).await.unwrap().len() as i64,
        MESSAGES
    );
    metered.assert_bounded("the list");
}

outbox_tests::test_on!(large_messages_are_cancelled_in_pages: postgres, mariadb, mysql);

type BatchSizes = Arc<Mutex<Vec<usize>>>;

#[handler(consumer = "worker")]
async fn run_batch(jobs: Vec<Job>, sizes: State<BatchSizes>) -> Result<(), HandlerError> {
    sizes.lock().push(jobs.len());
    Ok(())
}

on_each_broker!(a_batch_of_large_messages_is_short);

async fn a_batch_of_large_messages_is_short(cell: Cell) {
    let world = World::open(cell).await;
    let sizes = BatchSizes::default();
    // On a busy machine, the default `linger` would end each batch before its bound does.
    let consumer = handlers![run_batch].linger(Duration::from_secs(3));
    store_large(&world, |number| number, false, None).await;
    let runtime = world.real_clock_bus().runtime().state(Arc::clone(&sizes));
    let running = world.start_runtime(runtime.consumer(consumer)).await;
    await_count("the inbox", MESSAGES, async || {
        world.count("outbox_inbox").await
    })
    .await;
    eventually("an empty queue", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    running.stop().await.unwrap();
    let sizes = sizes.lock();
    assert_eq!(sizes.iter().sum::<usize>() as i64, MESSAGES);
    let is_bounded = |size: &usize| size * MESSAGE_BYTES < 2 * LARGEST_ANSWER;
    assert!(sizes.iter().all(is_bounded), "{sizes:?}");
}
