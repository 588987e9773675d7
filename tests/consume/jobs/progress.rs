//! Only a higher number of its checkpoint counts as a job's progress. Deploys do not harm a job that advances.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use outbox::{
    Bus, Context, HandlerError, Running, State,
    admin::{Action, MessageFilter},
    handler, handlers,
    job::MessageState,
};
use outbox_tests::{Database, Operate, eventually};
use sea_orm::ConnectionTrait;
use tokio::{sync::Semaphore, time::sleep};

use super::support::{job, on_each_broker};
use crate::{
    consume::{
        cell::{Cell, Mode},
        job_service::{Job, RETRY_AFTER, Step},
        world::World,
    },
    support::shop::{DEADLINE, await_count},
};

const CHUNK_WORK: Duration = Duration::from_millis(20);

/// The state that all processes share.
struct Script {
    /// Each chunk takes a permit. The job is done when the semaphore is closed.
    permits: Semaphore,
    calls: AtomicI64,
    saves: AtomicI64,
}

impl Script {
    fn new(chunks: usize) -> Arc<Self> {
        Arc::new(Self {
            permits: Semaphore::new(chunks),
            calls: AtomicI64::new(0),
            saves: AtomicI64::new(0),
        })
    }

    async fn await_calls(&self, count: i64) {
        await_count("the calls", count, async || self.calls.load(SeqCst)).await;
    }
}

async fn commit_chunk(
    bus: &Bus,
    script: &Script,
    cx: &Context,
    chunk: u64,
) -> Result<(), HandlerError> {
    let tx = bus.begin().await?;
    tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES ({chunk})"))
        .await?;
    cx.save_checkpoint(&tx, chunk, &chunk).await?;
    script.saves.fetch_add(1, SeqCst);
    Ok(tx.commit().await?)
}

/// Only job 1 is long. With `Hang`, its first call waits for a stop, commits one chunk, and returns early.
#[handler(consumer = "worker", timeout = Duration::from_mins(30))]
async fn import(
    job: Job,
    bus: State<Bus>,
    script: State<Arc<Script>>,
    cx: Context,
) -> Result<(), HandlerError> {
    if job.steps == [Step::RetryAfter] && cx.attempt() == 1 {
        return Err(HandlerError::retry_after("busy", RETRY_AFTER));
    }
    if job.number != 1 {
        return Ok(());
    }
    let mut chunk: u64 = cx.checkpoint().await?.unwrap_or(0);
    if script.calls.fetch_add(1, SeqCst) == 0 && job.steps == [Step::Hang] {
        while !cx.should_stop() {
            sleep(CHUNK_WORK).await;
        }
        return commit_chunk(&bus, &script, &cx, 1).await;
    }
    while let Ok(permit) = script.permits.acquire().await {
        permit.forget();
        sleep(CHUNK_WORK).await;
        chunk += 1;
        commit_chunk(&bus, &script, &cx, chunk).await?;
    }
    Ok(())
}

/// A runtime with its own thread and connections. Unlike a dropped runtime, a killed one records nothing.
struct Process {
    thread: Option<tokio::runtime::Runtime>,
    running: Option<Running>,
}

impl Process {
    async fn start(world: &World, script: &Arc<Script>) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let thread = builder.worker_threads(1).enable_all().build().unwrap();
        let (url, broker, script) = (world.db.url.clone(), world.broker(), Arc::clone(script));
        let has_own_broker = world.cell.broker == crate::consume::cell::Broker::Database;
        let starting = thread.spawn(async move {
            let bus = Bus::new("shop", sea_orm::Database::connect(url).await.unwrap());
            // The short ack wait only shortens the time after a kill.
            let consumer = handlers![import].ack_wait(Duration::from_secs(3));
            let broker = if has_own_broker { bus.broker() } else { broker };
            let runtime = bus
                .runtime()
                .without_relay()
                .broker(broker)
                .consumer(consumer);
            runtime
                .state(bus.clone())
                .state(script)
                .start()
                .await
                .unwrap()
        });
        Self {
            running: Some(starting.await.unwrap()),
            thread: Some(thread),
        }
    }

    fn isolates(&self) -> bool {
        let report = self.running.as_ref().unwrap().health().report();
        !report.consumers[0].isolated.is_empty()
    }

    async fn stop(mut self) {
        let report = self.running.take().unwrap().stop().await.unwrap();
        assert_eq!(report.abandoned, 0);
    }
}

/// A drop kills the process.
impl Drop for Process {
    fn drop(&mut self) {
        self.thread.take().unwrap().shutdown_background();
    }
}

async fn publish(world: &World, number: i64, steps: &[Step]) -> Job {
    let job = job(number, &number.to_string(), steps);
    world.publish(std::slice::from_ref(&job)).await;
    job
}

/// Ends the long job, and asserts that each saved chunk has committed once.
async fn finish(world: &World, script: &Script, long: &Job, process: Process) {
    script.permits.close();
    world.await_state(long, MessageState::Handled).await;
    process.stop().await;
    assert_eq!(
        world.effects().await,
        Vec::from_iter(1..=script.saves.load(SeqCst))
    );
}

on_each_broker!(
    a_stop_ends_a_job_after_its_next_chunk,
    a_job_that_returns_early_for_a_stop_is_not_done,
    a_job_that_advances_survives_each_kill,
);

async fn a_stop_ends_a_job_after_its_next_chunk(cell: Cell) {
    let world = World::open(cell).await;
    let script = Script::new(1_000_000);
    let long = publish(&world, 1, &[]).await;
    for calls in 1..=2 {
        let process = Process::start(&world, &script).await;
        script.await_calls(calls).await;
        process.stop().await;
        let status = world.status(&long).await;
        assert_eq!((status.state, status.attempts), (MessageState::Waiting, 0));
        assert_eq!(
            status.checkpoint().unwrap(),
            Some(script.saves.load(SeqCst))
        );
    }
    finish(
        &world,
        &script,
        &long,
        Process::start(&world, &script).await,
    )
    .await;
}

async fn a_job_that_returns_early_for_a_stop_is_not_done(cell: Cell) {
    let world = World::open(cell).await;
    let script = Script::new(1);
    let long = publish(&world, 1, &[Step::Hang]).await;
    let process = Process::start(&world, &script).await;
    script.await_calls(1).await;
    process.stop().await;
    assert_eq!(world.effects().await, [1]);

    let process = Process::start(&world, &script).await;
    world.await_effects(2).await;
    assert_eq!(world.status(&long).await.attempts, 0);
    finish(&world, &script, &long, process).await;
}

async fn a_job_that_advances_survives_each_kill(cell: Cell) {
    let world = World::open(cell).await;
    let script = Script::new(0);
    let long = publish(&world, 1, &[]).await;
    for calls in 1..=5 {
        let killed = Process::start(&world, &script).await;
        script.await_calls(calls).await;
        assert!(!killed.isolates(), "call {calls}");
        script.permits.add_permits(1);
        world.await_effects(calls).await;
    }
    finish(
        &world,
        &script,
        &long,
        Process::start(&world, &script).await,
    )
    .await;
}

/// Version 0.1 has saved the first checkpoint, which therefore has no number.
async fn an_isolated_job_lets_other_jobs_run_when_it_advances(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let script = Script::new(1);
    let long = publish(&world, 1, &[]).await;
    for calls in 1..=2 {
        let _killed = Process::start(&world, &script).await;
        script.await_calls(calls).await;
        world.await_effects(1).await;
        world
            .run("UPDATE outbox_job SET progress_number = NULL")
            .await;
    }
    let process = Process::start(&world, &script).await;
    script.await_calls(3).await;
    assert!(process.isolates());
    script.permits.add_permits(1);
    let other = publish(&world, 2, &[]).await;
    world.await_state(&other, MessageState::Handled).await;
    world.await_effects(2).await;
    finish(&world, &script, &long, process).await;
}

outbox_tests::test_on!(an_isolated_job_lets_other_jobs_run_when_it_advances: postgres, mariadb, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_advances_does_not_delay_the_isolation_of_another_message() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    let script = Script::new(1_000_000);
    let process = Process::start(&world, &script).await;
    let crashed = publish(&world, 2, &[Step::RetryAfter]).await;
    let waiting = "outbox_attempt WHERE receipt IS NOT NULL";
    await_count("the retry", 1, async || world.count(waiting).await).await;
    // Two crashes leave two open attempts.
    world.run("UPDATE outbox_attempt SET open_starts = 2").await;
    let long = publish(&world, 1, &[]).await;
    script.await_calls(1).await;

    let admin = world.real_clock_bus().admin().broker(world.broker());
    let retry = Action::RetryNow(MessageFilter::default().into());
    assert!(admin.act(retry).await.unwrap());
    world.await_state(&crashed, MessageState::Handled).await;
    script.await_calls(2).await;
    finish(&world, &script, &long, process).await;
}

/// The job saves no checkpoint before the supervisor loses its patience.
#[tokio::test(flavor = "multi_thread")]
async fn a_kill_during_a_stop_is_no_crash_of_the_job() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    let script = Script::new(0);
    let long = publish(&world, 1, &[]).await;
    for calls in 1..=2 {
        let mut killed = Process::start(&world, &script).await;
        script.await_calls(calls).await;
        tokio::spawn(killed.running.take().unwrap().stop());
        let excused = "outbox_attempt WHERE open_starts = 0 AND exclusive_until IS NOT NULL";
        await_count("the record of the stop", 1, async || {
            world.count(excused).await
        })
        .await;
    }
    let process = Process::start(&world, &script).await;
    script.await_calls(3).await;
    assert!(!process.isolates());
    finish(&world, &script, &long, process).await;
}

/// The bytes of the checkpoint change with each save, and its number alternates.
#[handler(consumer = "worker")]
async fn tread_water(_: Job, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
    let seen: HashSet<u32> = cx.checkpoint().await?.unwrap_or_else(|| (0..50).collect());
    let tx = bus.begin().await?;
    cx.save_checkpoint(&tx, cx.deliveries() % 2, &seen).await?;
    tx.commit().await?;
    Err("line 51 is broken".into())
}

async fn a_job_that_does_not_advance_is_reported_and_ends(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let runtime = world.bus.runtime().state(world.bus.clone());
    let running = world
        .start_runtime(runtime.consumer(handlers![tread_water]))
        .await;
    let began = world.clock.now();
    publish(&world, 1, &[]).await;
    world.until_stuck(&running, "").await;
    assert_eq!(world.until_dead().await.reason, "out-of-attempts");
    assert!(world.clock.now() > began + Duration::from_mins(29));
    running.stop().await.unwrap();
}

outbox_tests::test_on!(a_job_that_does_not_advance_is_reported_and_ends: postgres, mariadb, mysql, sqlite);

#[handler(consumer = "worker")]
async fn average(_: Job, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
    let _: Option<f64> = cx.checkpoint().await?;
    let tx = bus.begin().await?;
    cx.save_checkpoint(&tx, 1, &f64::NAN).await?;
    Ok(tx.commit().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_that_cannot_be_read_back_is_refused() {
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    let runtime = world.bus.runtime().state(world.bus.clone());
    let running = world
        .start_runtime(runtime.consumer(handlers![average]))
        .await;
    let job = publish(&world, 1, &[]).await;
    let status = eventually("the end of the call", DEADLINE, async || {
        let status = world.status(&job).await;
        matches!(status.state, MessageState::Handled | MessageState::Retrying).then_some(status)
    })
    .await;
    assert_eq!(status.checkpoint::<f64>().unwrap(), None);
    let error = status.last_error.unwrap();
    assert!(error.contains("NaN or infinite"), "{error}");
    running.stop().await.unwrap();
}

/// The fetch outlasts the closing of its subscription, and the process exits right after its stop.
#[tokio::test(flavor = "multi_thread")]
async fn a_stop_leaves_no_message_claimed() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    world
        .run(
            "CREATE FUNCTION slowly() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(2); RETURN NEW; END'; \
             CREATE TRIGGER slowly BEFORE INSERT ON outbox_queue_claim FOR EACH ROW EXECUTE FUNCTION slowly()",
        )
        .await;
    publish(&world, 2, &[]).await;
    let process = Process::start(&world, &Script::new(0)).await;
    let claiming = "pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = current_database()";
    await_count("the fetch", 1, async || world.count(claiming).await).await;
    process.stop().await;
    assert_eq!(
        world
            .count("outbox_queue_claim WHERE due_at <= now()")
            .await,
        1
    );
}
