//! A deploy can add, change or remove a limit while messages wait.

use std::time::Duration;

use outbox::{
    Consumer, Replace,
    admin::{Action, MessageFilter},
};
use outbox_tests::Operate;

use super::support::{Workers, job, on_each_broker, worker};
use crate::consume::{
    cell::Cell,
    job_service::{Step, of_one_key},
};

on_each_broker!(
    latest_per_key_replaces_the_backlog_of_an_ordered_consumer,
    the_backlog_follows_each_change_of_its_limit,
    a_limit_holds_for_the_retries_of_a_build_without_it,
    older_processes_finish_the_backlog_of_a_canary,
);

const BLOCKED: &str = "outbox_queue_claim WHERE state = 'blocked'";

async fn latest_per_key_replaces_the_backlog_of_an_ordered_consumer(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(1, || worker().ordered()).await;
    workers
        .world
        .publish(&[job(0, "one", &[Step::RetryAfter])])
        .await;
    workers.world.publish(&of_one_key(1..=20)).await;
    workers.until_rows(BLOCKED, 20).await;
    workers.until_started(0).await;
    workers.stop().await;

    workers
        .start(1, || worker().latest_per_key(Replace::AnyPayload))
        .await;
    workers.settle().await;
    assert_eq!(workers.calls.started(), [0, 20]);
    workers.stop().await;
}

/// The older process has started before the consumer had a queue in the database. It is busy while the canary runs.
async fn older_processes_finish_the_backlog_of_a_canary(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(1, || worker().concurrency(1)).await;
    workers
        .world
        .publish(&[job(0, "first", &[Step::Hang])])
        .await;
    workers.until_started(0).await;
    workers.stop_timeout = Some(Duration::from_secs(3));
    workers.start(1, || worker().concurrency_per_key(1)).await;
    workers.world.publish(&[job(1, "one", &[Step::Hang])]).await;
    workers.world.publish(&of_one_key(2..6)).await;
    workers.until_started(1).await;

    let canary = workers.processes.pop().unwrap();
    canary.stop().await.unwrap();
    workers.calls.release([0, 1]);
    for number in 2..6 {
        workers.until_started(number).await;
    }
    workers.settle().await;
    workers.stop().await;
}

fn per_tenant(slots: u32) -> Consumer {
    worker().concurrency_per_tenant(slots)
}

/// The limit rises, then counts keys instead of tenants, and is then removed.
///
/// Each build stops before the next one starts. A process with a lower limit could block the released messages again.
async fn the_backlog_follows_each_change_of_its_limit(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.stop_timeout = Some(Duration::from_secs(3));
    let jobs = (0..12).map(|number| job(number, &(number % 3).to_string(), &[Step::Hang]));
    workers.start(1, || per_tenant(1)).await;
    workers.world.publish(&Vec::from_iter(jobs)).await;
    workers.until_rows(BLOCKED, 11).await;
    workers.until_calls(1).await;

    let later_builds: [(usize, fn() -> Consumer); 3] = [
        (3, || per_tenant(3)),
        (6, || worker().concurrency_per_key(2)),
        (12, worker),
    ];
    for (running, consumer) in later_builds {
        workers.stop().await;
        let before = workers.calls.started().len();
        workers.start(1, consumer).await;
        workers.until_calls(before + running).await;
        workers.until_rows(BLOCKED, 12 - running as i64).await;
    }
    workers.calls.release(0..12);
    workers.settle().await;
    workers.stop().await;
}

async fn a_limit_holds_for_the_retries_of_a_build_without_it(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    let steps = [Step::RetryAfter, Step::Sleep(Duration::from_millis(50))];
    workers.start(1, worker).await;
    for number in 0..8 {
        workers.world.publish(&[job(number, "one", &steps)]).await;
        workers
            .until_rows("outbox_attempt WHERE receipt IS NOT NULL", number + 1)
            .await;
    }
    workers.stop().await;

    workers.start(2, || worker().concurrency_per_key(1)).await;
    // A new job does not wait for the retries.
    workers.world.publish(&of_one_key([8])).await;
    workers.until_started(8).await;
    let retry = Action::RetryNow(MessageFilter::default().into());
    assert!(workers.world.admin().act(retry).await.unwrap());
    workers.until_calls(17).await;
    workers.settle().await;
    assert_eq!(workers.calls.most_per_group(), 1);
    workers.stop().await;
}
