//! A long job continues at its checkpoint, and no chunk commits twice.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use outbox::{
    Backoff, Bus, Consumer, Context, HandlerError, Running, State,
    admin::{Action, MessageRef},
    handler, handlers,
    job::MessageState,
};
use outbox_tests::{Database, Operate, eventually, of_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use tokio::sync::Semaphore;

use super::support::{job, on_each_broker};
use crate::{
    consume::{
        cell::{Cell, Mode},
        job_service::{Job, Step},
        publish::id,
        world::World,
    },
    support::shop::DEADLINE,
};

const CHUNKS: i64 = 6;

/// The state of one process.
struct Importer {
    bus: Bus,
    /// Each chunk takes a permit before it begins its transaction.
    permits: Semaphore,
    /// The number of saves that have failed.
    refused: AtomicI64,
}

impl Importer {
    fn new(bus: &Bus, chunks: usize) -> Arc<Self> {
        Arc::new(Self {
            bus: bus.clone(),
            permits: Semaphore::new(chunks),
            refused: AtomicI64::new(0),
        })
    }

    async fn start(world: &World, consumer: Consumer, chunks: usize) -> (Arc<Self>, Running) {
        let bus = world.real_clock_bus();
        let importer = Self::new(&bus, chunks);
        let runtime = bus.runtime().state(Arc::clone(&importer));
        let consumer = consumer
            .ack_wait(Duration::from_secs(3))
            .options(|options| {
                let backoff = Backoff::fixed(Duration::from_millis(50));
                options.max_attempts(2).backoff(backoff)
            });
        (
            importer,
            world.start_runtime(runtime.consumer(consumer)).await,
        )
    }
}

fn effect(chunk: i64) -> String {
    format!("INSERT INTO effects (number) VALUES ({chunk})")
}

/// With `FailOnce`, each attempt fails after one chunk. With `Fail`, each attempt rolls its third chunk back.
///
/// After a failed save, the handler commits and reports success, as a careless one would.
#[handler(consumer = "worker")]
async fn import(job: Job, importer: State<Arc<Importer>>, cx: Context) -> Result<(), HandlerError> {
    let done: i64 = cx.checkpoint().await?.unwrap_or(0);
    for chunk in done + 1..=CHUNKS {
        importer.permits.acquire().await?.forget();
        let tx = importer.bus.begin().await?;
        tx.execute_unprepared(&effect(chunk)).await?;
        if cx
            .save_checkpoint(&tx, chunk.unsigned_abs(), &chunk)
            .await
            .is_err()
        {
            importer.refused.fetch_add(1, SeqCst);
            return Ok(tx.commit().await?);
        }
        if job.steps == [Step::Fail] && chunk == 3 {
            return Err("the third chunk is broken".into());
        }
        tx.commit().await?;
        if job.steps == [Step::FailOnce] {
            return Err("the connection is lost".into());
        }
    }
    Ok(())
}

async fn assert_chunks(world: &World, last: i64) {
    assert_eq!(world.effects().await, Vec::from_iter(1..=last));
}

async fn await_no_checkpoint(world: &World) {
    eventually("the checkpoint's deletion", DEADLINE, async || {
        world.count("outbox_job WHERE kind = 'checkpoint'").await == 0
    })
    .await;
}

on_each_broker!(a_job_continues_at_its_checkpoint_after_a_kill);

async fn a_job_continues_at_its_checkpoint_after_a_kill(cell: Cell) {
    let world = World::open(cell).await;
    let job = job(1, "a", &[]);
    world.publish(std::slice::from_ref(&job)).await;
    let (_, killed) = Importer::start(&world, handlers![import], 2).await;
    world.await_effects(2).await;
    let status = world.status(&job).await;
    assert_eq!(status.state, MessageState::Running);
    assert_eq!(status.checkpoint::<i64>().unwrap(), Some(2));
    drop(killed);

    let (_, running) = Importer::start(&world, handlers![import], 100).await;
    world.await_state(&job, MessageState::Handled).await;
    assert_chunks(&world, CHUNKS).await;
    await_no_checkpoint(&world).await;
    running.stop().await.unwrap();
}

/// Two attempts are allowed, and the job fails six times.
async fn only_a_failure_without_a_new_checkpoint_uses_an_attempt(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let (_, running) = Importer::start(&world, handlers![import], 100).await;
    let advancing = job(1, "a", &[Step::FailOnce]);
    world.publish(std::slice::from_ref(&advancing)).await;
    world.await_state(&advancing, MessageState::Handled).await;
    assert_chunks(&world, CHUNKS).await;

    world.run("DELETE FROM effects").await;
    let broken = job(2, "a", &[Step::Fail]);
    world.publish(std::slice::from_ref(&broken)).await;
    let dead = world.await_state(&broken, MessageState::Dead).await;
    assert_eq!(dead.attempts, 2);
    assert_eq!(dead.checkpoint::<i64>().unwrap(), Some(2));
    assert_chunks(&world, 2).await;
    running.stop().await.unwrap();
}

outbox_tests::test_on!(only_a_failure_without_a_new_checkpoint_uses_an_attempt: postgres, mariadb, mysql, sqlite);

outbox_tests::per_database! {
    use std::sync::{Arc, atomic::Ordering::SeqCst};

    use outbox::{Consumer, Context, HandlerError, State, handler, handlers};
    use sqlx::{AssertSqlSafe, Executor};

    use super::{CHUNKS, Importer, Job, effect};

    #[handler(consumer = "worker")]
    async fn import(_: Job, importer: State<Arc<Importer>>, cx: Context) -> Result<(), HandlerError> {
        let done: i64 = cx.checkpoint().await?.unwrap_or(0);
        for chunk in done + 1..=CHUNKS {
            importer.permits.acquire().await?.forget();
            let mut tx = importer.bus.begin_sqlx::<Db>().await?;
            tx.execute(AssertSqlSafe(effect(chunk))).await?;
            if cx.save_checkpoint(&mut tx, chunk.unsigned_abs(), &chunk).await.is_err() {
                importer.refused.fetch_add(1, SeqCst);
                return Ok(tx.commit().await?);
            }
            tx.commit().await?;
        }
        Ok(())
    }

    pub(super) fn consumer() -> Consumer {
        handlers![import]
    }
}

/// The test changes the checkpoint's owner, as the attempt of another process does after a freeze of this one.
async fn a_chunk_cannot_commit_after_a_takeover_or_a_cancellation(database: Database) {
    for consumer in [handlers![import], of_database!(database, self, consumer())] {
        let world = World::open(Cell::of(Mode::Plain, database)).await;
        let (importer, running) = Importer::start(&world, consumer, 1).await;
        let job = job(1, "a", &[]);
        world.publish(std::slice::from_ref(&job)).await;
        world.await_effects(1).await;
        world.run("UPDATE outbox_job SET owner = message_id").await;
        // The first permit is for the refused chunk, and the second for the same chunk in the next attempt.
        importer.permits.add_permits(2);
        world.await_effects(2).await;
        assert_eq!(importer.refused.load(SeqCst), 1);

        world.cancel(&job).await;
        importer.permits.add_permits(100);
        world.await_state(&job, MessageState::Cancelled).await;
        await_no_checkpoint(&world).await;
        running.stop().await.unwrap();
        assert_chunks(&world, 2).await;
    }
}

outbox_tests::test_on!(a_chunk_cannot_commit_after_a_takeover_or_a_cancellation: postgres, mariadb, mysql, sqlite);

#[handler(consumer = "worker")]
async fn import_in_one_transaction(
    _: Job,
    _tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    cx.checkpoint::<i64>().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_with_a_transaction_has_no_checkpoint() {
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    let (_, running) = Importer::start(&world, handlers![import_in_one_transaction], 0).await;
    let job = job(1, "a", &[]);
    world.publish(std::slice::from_ref(&job)).await;
    let error = world
        .await_state(&job, MessageState::Dead)
        .await
        .last_error
        .unwrap();
    assert!(
        error.contains("begin a transaction for each chunk"),
        "{error}"
    );
    running.stop().await.unwrap();
}

/// The first attempt stops between its save and its commit, as that of a frozen process does.
#[handler(consumer = "worker")]
async fn import_and_freeze(
    _: Job,
    importer: State<Arc<Importer>>,
    cx: Context,
) -> Result<(), HandlerError> {
    let _: Option<i64> = cx.checkpoint().await?;
    let tx = importer.bus.begin().await?;
    tx.execute_unprepared(&effect(1)).await?;
    cx.save_checkpoint(&tx, 1, &1).await?;
    if importer
        .permits
        .try_acquire()
        .map(|permit| permit.forget())
        .is_ok()
    {
        tokio::spawn(async move {
            std::future::pending::<()>().await;
            drop(tx);
        });
        return Err("the process freezes".into());
    }
    Ok(tx.commit().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_chunk_does_not_keep_its_job() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    let (_, running) = Importer::start(&world, handlers![import_and_freeze], 1).await;
    let job = job(1, "a", &[]);
    world.publish(std::slice::from_ref(&job)).await;
    world.await_state(&job, MessageState::Handled).await;
    assert_chunks(&world, 1).await;
    running.stop().await.unwrap();
}

async fn a_restored_job_continues_at_its_checkpoint(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let slow = || {
        handlers![import]
            .options(|options| options.backoff(Backoff::fixed(Duration::from_hours(1))))
    };
    let bus = world.real_clock_bus();
    let importer = Importer::new(&bus, 100);
    let running = world
        .start_runtime(bus.runtime().state(importer).consumer(slow()))
        .await;
    let job = job(1, "a", &[Step::FailOnce]);
    world.publish(std::slice::from_ref(&job)).await;
    world.await_state(&job, MessageState::Retrying).await;
    running.stop().await.unwrap();

    let admin = world.real_clock_bus().admin();
    let by_id = || MessageRef::from(id(&job));
    assert!(admin.act(Action::Cancel(by_id().into())).await.unwrap());
    // The consumer writes the inbox row if it is faster than the operator.
    world.run("DELETE FROM outbox_inbox").await;
    let (_, running) = Importer::start(&world, handlers![import], 100).await;
    eventually("an empty queue", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    assert_chunks(&world, 1).await;

    assert!(admin.act(Action::Restore(by_id().into())).await.unwrap());
    world.await_state(&job, MessageState::Handled).await;
    assert_chunks(&world, CHUNKS).await;
    running.stop().await.unwrap();
}

outbox_tests::test_on!(a_restored_job_continues_at_its_checkpoint: postgres, mariadb, mysql, sqlite);
