//! The application reads the status of its jobs, and cancels them.

use std::{sync::Arc, time::Duration};

use outbox::{
    Context, HandlerError, PublishOptions, Replace, State,
    admin::{Action, EntryKind},
    handler, handlers,
    job::MessageState,
};
use outbox_core::store::RuntimeStore;
use outbox_tests::{Database, Operate, eventually};
use tokio::sync::Notify;

use super::support::{Workers, job, on_each_broker, worker};
use crate::{
    consume::{
        cell::{Cell, Mode},
        job_service::{Job, Step},
        publish::id,
        world::World,
    },
    support::shop::DEADLINE,
};

on_each_broker!(a_cancelled_job_frees_its_slot);

async fn a_cancelled_job_frees_its_slot(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    // No time-out may end the call in place of the cancellation.
    let patient = || worker().options(|options| options.timeout(Duration::from_hours(1)));
    workers.start(2, || patient().concurrency_per_key(1)).await;
    let long = job(1, "a", &[Step::Hang]);
    workers.world.publish(std::slice::from_ref(&long)).await;
    workers.until_started(1).await;
    let (blocked, last) = (job(2, "a", &[]), job(3, "a", &[]));
    workers
        .world
        .publish(&[blocked.clone(), last.clone()])
        .await;

    let world = &workers.world;
    world.cancel(&blocked).await;
    world.cancel(&long).await;
    world.await_state(&last, MessageState::Handled).await;
    world.await_state(&long, MessageState::Cancelled).await;
    world.await_state(&blocked, MessageState::Cancelled).await;
    workers.settle().await;
    assert_eq!(workers.calls.started(), [1, 3]);
    assert!(world.dead_letters().await.is_empty());
    let history = world.admin().history(&id(&long).into()).await.unwrap();
    let mut kinds = history.entries.iter().map(|entry| entry.kind);
    assert!(
        kinds.any(|kind| kind == EntryKind::Cancelled),
        "{history:?}"
    );
    workers.stop().await;
}

async fn a_job_shows_each_state(database: Database) {
    let mut workers = Workers::open(Cell::of(Mode::Plain, database)).await;
    workers
        .start(1, || worker().latest_per_key(Replace::AnyPayload))
        .await;
    let world = &workers.world;
    let long = job(1, "a", &[Step::Hang]);
    assert_eq!(world.status(&long).await.state, MessageState::Unknown);
    world.publish(std::slice::from_ref(&long)).await;
    world.await_state(&long, MessageState::Running).await;

    let (older, newer) = (job(2, "a", &[]), job(3, "a", &[Step::RejectOnce]));
    world.publish(&[older.clone(), newer.clone()]).await;
    workers.calls.release([1]);
    world.await_state(&long, MessageState::Handled).await;
    world.await_state(&older, MessageState::Replaced).await;
    let dead = world.await_state(&newer, MessageState::Dead).await;
    assert!(dead.last_error.unwrap().contains("refused"));
    world.discard(&world.until_dead().await).await;
    assert_eq!(world.status(&newer).await.state, MessageState::Discarded);

    // The application cancels one timer, and an operator the other.
    let timers = [job(4, "b", &[]), job(5, "b", &[])];
    for timer in &timers {
        let tx = world.bus.begin().await.unwrap();
        let later = PublishOptions::new()
            .id(id(timer))
            .delay(Duration::from_hours(1));
        world.bus.publish_with(&tx, timer, later).await.unwrap();
        tx.commit().await.unwrap();
        assert_eq!(world.status(timer).await.state, MessageState::Scheduled);
    }
    let tx = world.bus.begin().await.unwrap();
    assert!(
        world
            .bus
            .cancel(&tx, id(&timers[0]))
            .await
            .unwrap()
            .is_cancelled()
    );
    tx.commit().await.unwrap();
    let by_id = outbox::admin::MessageRef::from(id(&timers[1]));
    assert!(
        world
            .admin()
            .act(Action::Cancel(by_id.into()))
            .await
            .unwrap()
    );
    for timer in &timers {
        assert_eq!(world.status(timer).await.state, MessageState::Cancelled);
    }
    workers.stop().await;
}

outbox_tests::test_on!(a_job_shows_each_state: postgres, mariadb, mysql, sqlite);

#[handler(consumer = "worker")]
async fn compute(_: Job, started: State<Arc<Notify>>, cx: Context) -> Result<(), HandlerError> {
    let in_thread = cx.clone();
    let work = move || {
        started.notify_one();
        while !in_thread.should_stop() {
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    cx.run_blocking(work).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_work_learns_of_its_cancellation() {
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    let started = Arc::new(Notify::new());
    let consumer = handlers![compute].options(|options| options.timeout(Duration::from_hours(1)));
    let runtime = world.real_clock_bus().runtime().state(Arc::clone(&started));
    let running = world.start_runtime(runtime.consumer(consumer)).await;
    let job = job(1, "a", &[]);
    world.publish(std::slice::from_ref(&job)).await;
    started.notified().await;
    world.cancel(&job).await;
    // The work returns early, and its success must not count.
    world.await_state(&job, MessageState::Cancelled).await;
    eventually("an empty queue", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    running.stop().await.unwrap();
}

/// The clock passes the retention of the inbox. Only the mark of the dead letter is still needed then.
async fn a_dead_letter_stays_cancelled_after_the_retention(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let (dead, done) = (job(1, "a", &[Step::RejectOnce]), job(2, "b", &[]));
    world.publish(&[dead.clone(), done.clone()]).await;
    let running = world.start().await;
    let letter = world.until_dead().await;
    world.await_state(&done, MessageState::Handled).await;
    running.stop().await.unwrap();
    world.cancel(&dead).await;
    world.cancel(&done).await;
    world.advance(Duration::from_hours(8 * 24)).await;
    let (store, broker) = (world.bus.store(), world.broker());
    store
        .prune_jobs(&broker, Duration::from_hours(7 * 24))
        .await
        .unwrap();
    assert_eq!(world.count("outbox_job").await, 1);

    let running = world.start().await;
    world.replay(&letter).await;
    world.await_state(&dead, MessageState::Cancelled).await;
    running.stop().await.unwrap();
    world.assert_result([2], &[]).await;
}

outbox_tests::test_on!(a_dead_letter_stays_cancelled_after_the_retention: postgres, mariadb, mysql, sqlite);
