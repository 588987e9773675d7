//! The test kit follows the rules of job consumers.

use std::sync::Arc;

use outbox::{
    Consumer, HandlerError, IntegrationEvent, Replace, State, handler, handlers, testing::Test,
};
use outbox_tests::eventually;
use parking_lot::Mutex;
use sea_orm::Database;
use serde::{Deserialize, Serialize};

use crate::support::shop::DEADLINE;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.rebuild", key = package)]
struct Rebuild {
    tenant: String,
    package: u8,
    number: u16,
}

type Runs = Arc<Mutex<Vec<u16>>>;

#[handler(consumer = "index")]
async fn rebuild(job: Rebuild, runs: State<Runs>) -> Result<(), HandlerError> {
    runs.lock().push(job.number);
    Ok(())
}

async fn new_test() -> Test {
    let db = Database::connect("sqlite::memory:").await.unwrap();
    Test::new(db).await.unwrap()
}

async fn calls(consumer: Consumer, jobs: &[(&str, u8)], configure: fn(&Test)) -> Vec<u16> {
    let test = new_test().await;
    configure(&test);
    calls_in(&test, consumer, jobs).await
}

/// Publishes one job per tenant and package in `jobs`, and returns the numbers of the calls. The first job has number 0.
async fn calls_in(test: &Test, consumer: Consumer, jobs: &[(&str, u8)]) -> Vec<u16> {
    let tx = test.bus().begin().await.unwrap();
    for (number, (tenant, package)) in (0..).zip(jobs) {
        let job = Rebuild {
            tenant: (*tenant).to_owned(),
            package: *package,
            number,
        };
        test.bus().publish(&tx, &job).await.unwrap();
    }
    tx.commit().await.unwrap();
    let relay = test.bus().runtime().start().await.unwrap();
    eventually("an empty outbox", DEADLINE, async || {
        test.bus().store().unfinished().await.unwrap().events == 0
    })
    .await;

    let runs = Runs::default();
    let runtime = test.bus().runtime().state(Arc::clone(&runs));
    let running = runtime.consumer(consumer).start().await.unwrap();
    test.settle().await.unwrap();
    running.stop().await.unwrap();
    relay.stop().await.unwrap();
    runs.lock().clone()
}

/// Two tenants use the same key, and do not replace each other's jobs.
#[tokio::test]
async fn only_the_latest_job_runs_also_with_faults() {
    let jobs = [("a", 1), ("a", 1), ("b", 1), ("a", 2), ("a", 2), ("a", 1)];
    let latest = || {
        handlers![rebuild]
            .latest_per_key(Replace::AnyPayload)
            .global_concurrency(1)
    };
    let sorted = |mut calls: Vec<u16>| {
        calls.sort_unstable();
        calls
    };
    assert_eq!(sorted(calls(latest(), &jobs, |_| ()).await), [2, 4, 5]);
    let reordered = calls(latest(), &jobs, |test| test.deliver_out_of_order(true)).await;
    assert_eq!(sorted(reordered), [2, 4, 5]);
    let twice = calls(latest(), &jobs, |test| test.deliver_twice(true)).await;
    assert_eq!(sorted(twice), [2, 2, 4, 4, 5, 5]);
}

/// The backlog is longer than one page of a fetch, which has 500 messages. A third page or a backfill would make the
/// result depend on the machine's speed, because a fetch reads ahead for only ten seconds.
#[tokio::test]
async fn a_long_backlog_of_one_key_causes_one_run() {
    let test = new_test().await;
    let latest = || handlers![rebuild].latest_per_key(Replace::AnyPayload);
    let subscribing = test.bus().runtime().state(Runs::default());
    let subscribed = subscribing.consumer(latest()).start().await.unwrap();
    test.settle().await.unwrap();
    subscribed.stop().await.unwrap();
    assert_eq!(calls_in(&test, latest(), &[("a", 1); 600]).await, [599]);
}

#[tokio::test]
async fn the_tenants_of_a_subject_field_take_turns() {
    let jobs = [("a", 1), ("a", 2), ("a", 3), ("a", 4), ("a", 5), ("b", 6)];
    let fair = handlers![rebuild].concurrency_per_tenant(1);
    let calls = calls(fair.concurrency(1), &jobs, |_| ()).await;
    assert_eq!(calls, [0, 5, 1, 2, 3, 4]);
}
