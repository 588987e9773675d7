//! Messages that end their process.

use std::time::Duration;

use outbox::{Consumer, DeadKeyPolicy, IntegrationEvent, admin::MessageFilter, handlers};
use outbox_tests::{Database, Operate, eventually};

use crate::{
    consume::{
        cell::{Broker, Cell, Mode, matrix},
        child::{self, spawn},
        job_service::{Mail, Step, send, sql, third_has},
        world::World,
    },
    support::shop::DEADLINE,
};

matrix!(
    only_the_message_that_crashes_is_blamed,
    a_commit_and_a_crash_lose_nothing,
);

/// The test clock cannot end JetStream's ack wait.
fn impatient(consumer: Consumer) -> Consumer {
    consumer.ack_wait(Duration::from_secs(1))
}

/// In a process from [`spawn`], runs the cell's consumer and a second one, and never returns.
async fn serve_if_spawned(cell: Cell) {
    child::serve_if_spawned(cell, [cell.consumer(), handlers![send]].map(impatient)).await;
}

/// Its neighbours and the slow message of another consumer die with it, and are handled in the end.
async fn only_the_message_that_crashes_is_blamed(cell: Cell) {
    serve_if_spawned(cell).await;
    crash_until_dead(cell).await;
}

/// The dead message blocks nothing, so a copy of it in the queue is delivered.
#[test]
fn a_skipped_message_crashes_no_further_process() {
    let cell = Cell {
        broker: Broker::JetStream,
        ..Cell::of(Mode::Ordered, Database::Postgres)
    };
    outbox_tests::block_on(Box::pin(async move {
        let skipping = cell.consumer().on_dead_event(DeadKeyPolicy::Skip);
        child::serve_if_spawned(cell, [skipping, handlers![send]].map(impatient)).await;
        crash_until_dead(cell).await;
    }));
}

async fn crash_until_dead(cell: Cell) {
    let world = World::open(cell).await;
    world.declare("mailer", Mail::SUBJECT).await;
    world.publish(&[Mail(Duration::from_secs(3))]).await;
    world.publish(&third_has(5, &Step::Abort)).await;
    for deaths in 0.. {
        assert!(
            deaths <= 6,
            "up to three before the isolation, and three isolated"
        );
        let process = spawn(&world);
        let is_done = eventually("a crash, or the end", DEADLINE, async || {
            let all = MessageFilter::default();
            world.admin().release_key(all).await.unwrap();
            let is_done = !world.dead_letters().await.is_empty() && world.is_settled().await;
            (is_done || process.has_exited()).then_some(is_done)
        });
        if is_done.await {
            break;
        }
    }
    assert_eq!(world.count("mails").await, 1);
    world.assert_result([1, 2, 4, 5], &["crashed"]).await;
}

/// The process dies after a handler's own COMMIT, before the handler has published its event.
async fn a_commit_and_a_crash_lose_nothing(cell: Cell) {
    serve_if_spawned(cell).await;
    let world = World::open(cell).await;
    let mut jobs = third_has(6, &sql("COMMIT"));
    jobs[2].steps.push(Step::Abort);
    world.publish(&jobs).await;
    assert!(!spawn(&world).exit(DEADLINE).await.success());
    world.probe.repair();
    // The other process has written its claims with the real clock.
    world.advance(Duration::from_mins(10)).await;
    let running = world.start_consumer(impatient(cell.consumer())).await;
    if cell.database == Database::Postgres {
        // The COMMIT was refused.
        return world.finish(running, 1..=6, &[]).await;
    }
    world.release_keys().await;
    running.stop().await.unwrap();
    world.assert_ended_transactions(&jobs).await;
    if cell.mode != Mode::Batch {
        assert_eq!(world.count("outbox_held").await, 5, "events");
    }
}
