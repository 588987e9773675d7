//! Jobs in several processes, with the real clock: rate limits, blocking work, and slow schedules.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant, SystemTime},
};

use outbox::{
    Broker, Consumer, Context, HandlerError, Replace, Running, Runtime, Schedule, State,
    admin::MessageFilter, handler, handlers,
};
use outbox_core::store::QueueStore;
use outbox_tests::{Database, eventually};
use parking_lot::Mutex;

use super::support::{InvoiceSent, Pair, SOON, Service, Sharing, count, stop, test_sharing};
use crate::support::shop::await_count;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Calls {
    accepted: Mutex<Vec<i64>>,
    times: Mutex<Vec<Instant>>,
    refused: AtomicUsize,
    periods: Mutex<Vec<SystemTime>>,
    running: AtomicUsize,
    most_at_once: AtomicUsize,
}

impl Calls {
    fn block(&self, time: Duration) {
        self.most_at_once
            .fetch_max(self.running.fetch_add(1, SeqCst) + 1, SeqCst);
        std::thread::sleep(time);
        self.running.fetch_sub(1, SeqCst);
    }
}

fn runtime(service: &Service) -> Runtime {
    service.bus.runtime().broker(
        service
            .nats
            .clone()
            .map_or(service.bus.broker(), Broker::new),
    )
}

async fn start(
    service: &Service,
    processes: usize,
    calls: &Arc<Calls>,
    consumer: fn() -> Consumer,
) -> Vec<Running> {
    let mut all = Vec::new();
    for _ in 0..processes {
        all.push(
            runtime(service)
                .state(Arc::clone(calls))
                .consumer(consumer())
                .start()
                .await
                .unwrap(),
        );
    }
    all
}

#[handler(consumer = "api", max_attempts = 1)]
async fn call_api(job: InvoiceSent, calls: State<Arc<Calls>>) -> Result<(), HandlerError> {
    calls.times.lock().push(Instant::now());
    calls.accepted.lock().push(job.number);
    Ok(())
}

/// The test asserts only that no call is early, because a busy machine delays calls.
async fn a_rate_limit_holds_across_processes(kind: Database, sharing: Sharing) {
    const JOBS: i64 = 60;
    /// A process notices a new process only after up to 2 s. Until then, they can make so many calls beyond the limit.
    const EXCESS: u32 = 10;
    let (pair, calls) = (Pair::new(kind, sharing).await, Arc::<Calls>::default());
    let running = start(&pair.shop, 3, &calls, || {
        handlers![call_api].rate_limit(5, SECOND)
    })
    .await;
    let began = Instant::now();
    pair.shop
        .publish(&Vec::from_iter(
            (0..JOBS).map(|number| InvoiceSent { number }),
        ))
        .await;
    await_count("the jobs", JOBS, async || {
        calls.accepted.lock().len() as i64
    })
    .await;
    stop(running).await;
    for (call, time) in (0_u32..).zip(calls.times.lock().iter()) {
        let earliest = SECOND / 5 * call.saturating_sub(EXCESS);
        assert!(
            *time - began >= earliest,
            "call {call} after {:?}",
            *time - began
        );
    }
    let done = BTreeSet::from_iter(calls.accepted.lock().clone());
    assert_eq!(done, BTreeSet::from_iter(0..JOBS));
}

mod a_rate_limit_holds_across_processes {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn database() {
        super::a_rate_limit_holds_across_processes(Database::Postgres, Sharing::Database).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn jetstream() {
        super::a_rate_limit_holds_across_processes(Database::Postgres, Sharing::NatsAndDatabase)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_does_not_wait_for_the_rate_limit() {
    let (pair, calls) = (
        Pair::new(Database::Sqlite, Sharing::Database).await,
        Arc::default(),
    );
    let mut slow = start(&pair.shop, 1, &calls, || {
        handlers![call_api].rate_limit(1, Duration::MAX)
    })
    .await;
    pair.shop.publish(&[InvoiceSent { number: 1 }]).await;
    eventually("a delivery", SOON, async || {
        count(&pair.shop.db, "outbox_queue_claim").await > 0
    })
    .await;
    assert_eq!(slow.remove(0).stop().await.unwrap().abandoned, 0);
    assert!(calls.accepted.lock().is_empty());
    let running = start(&pair.shop, 1, &calls, || handlers![call_api]).await;
    eventually("the job", SOON, async || calls.accepted.lock().len() == 1).await;
    stop(running).await;
}

#[handler(consumer = "api")]
async fn call_bulk_api(
    jobs: Vec<InvoiceSent>,
    calls: State<Arc<Calls>>,
) -> Result<(), HandlerError> {
    if jobs.len() > 10 && calls.refused.fetch_add(1, SeqCst) == 0 {
        return Err(HandlerError::unavailable_for("too many requests", SECOND));
    }
    calls.accepted.lock().push(jobs.len() as i64);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_batch_does_not_take_one_token_per_message() {
    let (pair, calls) = (
        Pair::new(Database::Postgres, Sharing::Database).await,
        Arc::default(),
    );
    let running = start(&pair.shop, 1, &calls, || {
        handlers![call_bulk_api].rate_limit(1, SECOND)
    })
    .await;
    pair.shop
        .publish(&Vec::from_iter(
            (0..40).map(|number| InvoiceSent { number }),
        ))
        .await;
    let sizes = || calls.accepted.lock().clone();
    eventually("the jobs", SOON, async || sizes().iter().sum::<i64>() == 40).await;
    stop(running).await;
    assert!(sizes().len() < 20, "{:?}", sizes());
}

#[handler(consumer = "reports", timeout = SECOND / 5, max_attempts = 2)]
async fn render(_: InvoiceSent, calls: State<Arc<Calls>>, cx: Context) -> anyhow::Result<()> {
    Ok(cx.run_blocking(move || calls.block(4 * SECOND)).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_work_does_not_overlap_with_its_retry() {
    let (pair, calls) = (
        Pair::new(Database::Postgres, Sharing::Database).await,
        Arc::default(),
    );
    let running = start(&pair.shop, 2, &calls, || handlers![render]).await;
    pair.shop.publish(&[InvoiceSent { number: 1 }]).await;
    let dead = async || {
        pair.shop
            .bus
            .admin()
            .dead_letters(&MessageFilter::default())
            .await
            .unwrap()
            .pop()
    };
    let letter = eventually("a dead letter", SOON, dead).await;
    assert!(letter.error.contains("raise `timeout`"), "{letter:?}");
    assert_eq!((letter.attempts, calls.most_at_once.load(SeqCst)), (2, 1));
    stop(running).await;
}

#[handler(consumer = "sync")]
async fn synchronise(_: InvoiceSent, calls: State<Arc<Calls>>, cx: Context) -> anyhow::Result<()> {
    calls.periods.lock().push(cx.occurred_at());
    Ok(cx.run_blocking(move || calls.block(4 * SECOND)).await?)
}

/// Another service has the schedule. The consumer is slower than the schedule, and the last period is not skipped.
async fn latest_per_key_runs_only_the_latest_period_of_a_schedule(
    kind: Database,
    sharing: Sharing,
) {
    let (pair, calls, all) = (
        Pair::new(kind, sharing).await,
        Arc::<Calls>::default(),
        Arc::<Calls>::default(),
    );
    let schedule = Schedule::cron("sync", "* * * * * *");
    let publisher = runtime(&pair.shop)
        .schedule(schedule, InvoiceSent { number: 0 })
        .start()
        .await
        .unwrap();
    let mut running = start(&pair.depot, 1, &all, || {
        handlers![observe].on_every_instance()
    })
    .await;
    eventually("a backlog", SOON, async || all.periods.lock().len() >= 8).await;

    running.extend(
        start(&pair.depot, 2, &calls, || {
            handlers![synchronise].latest_per_key(Replace::EqualPayload)
        })
        .await,
    );
    eventually("two runs", SOON, async || calls.periods.lock().len() >= 2).await;
    publisher.stop().await.unwrap();
    eventually("the last period", SOON, async || {
        calls.periods.lock().last() == all.periods.lock().iter().max()
    })
    .await;
    let broker = pair
        .depot
        .nats
        .clone()
        .map_or(pair.depot.bus.broker(), Broker::new);
    eventually("no period waits", SOON, async || {
        let consumers = pair.depot.bus.store().consumers(&broker).await.unwrap();
        consumers.iter().all(|it| it.pending + it.ack_pending == 0)
    })
    .await;
    stop(running).await;
    let (periods, all) = (calls.periods.lock(), all.periods.lock());
    assert!(
        periods.is_sorted() && periods[1] >= all[7],
        "{periods:?} of {all:?}"
    );
    assert_eq!(calls.most_at_once.load(SeqCst), 1);
}
test_sharing!(latest_per_key_runs_only_the_latest_period_of_a_schedule: postgres, mariadb, mysql, sqlite);

#[handler(consumer = "observer")]
async fn observe(_: InvoiceSent, calls: State<Arc<Calls>>, cx: Context) -> anyhow::Result<()> {
    calls.periods.lock().push(cx.occurred_at());
    Ok(())
}
