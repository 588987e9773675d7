//! At most so many messages run at a time in all processes, and a message that waits has no slot.

use std::{collections::BTreeSet, time::Duration};

use outbox::{
    Consumer, HandlerError,
    admin::{Action, MessageFilter, MessageState},
    handler, handlers,
};
use outbox_tests::{Operate, eventually};
use sea_orm::{ConnectionTrait, Statement};

use super::support::{Workers, job, on_each_broker, worker};
use crate::{
    consume::{
        cell::Cell,
        child::{self, spawn},
        job_service::{Job, Step, of_one_key},
    },
    support::shop::DEADLINE,
};

on_each_broker!(
    a_global_limit_holds_across_processes,
    a_limit_per_key_holds_across_processes,
    an_ordered_consumer_keeps_its_order_under_a_global_limit,
    retries_and_replays_wait_for_a_slot,
    snoozing_jobs_starve_no_other_job_of_their_limit,
    a_kill_frees_its_slot,
    each_idle_process_takes_ready_jobs,
);

const SHORT: Step = Step::Sleep(Duration::from_millis(30));

/// The consumers whose limit is one message, if all messages have one key and no tenant.
const ONE_AT_A_TIME: [fn(Consumer) -> Consumer; 3] = [
    |consumer| consumer.global_concurrency(1),
    |consumer| consumer.concurrency_per_key(1),
    |consumer| consumer.concurrency_per_tenant(1),
];

async fn a_global_limit_holds_across_processes(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers
        .start(3, || worker().global_concurrency(3).concurrency(2))
        .await;
    let jobs = (1..=40).map(|number| job(number, &number.to_string(), &[Step::Hang, SHORT]));
    workers.world.publish(&Vec::from_iter(jobs)).await;
    workers.until_calls(3).await;
    workers.calls.release(1..=40);
    workers.until_calls(40).await;
    workers.settle().await;
    assert_eq!(workers.calls.sorted(), Vec::from_iter(1..=40));
    assert_eq!(workers.calls.most_in_total(), 3);
    workers.stop().await;
}

async fn a_limit_per_key_holds_across_processes(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(3, || worker().concurrency_per_key(3)).await;
    let jobs = (0..60).map(|number| job(number, &(number / 30).to_string(), &[Step::Hang, SHORT]));
    workers.world.publish(&Vec::from_iter(jobs)).await;
    workers.until_calls(6).await;
    workers
        .until_rows("outbox_queue_claim WHERE state = 'blocked'", 54)
        .await;
    let all = MessageFilter::default();
    let blocked = workers
        .world
        .admin()
        .messages(MessageState::Blocked, &all)
        .await
        .unwrap();
    assert!(!blocked.is_empty() && blocked.iter().all(|message| message.blocked_by.is_none()));

    // Each of the jobs that end together passes its slot on.
    workers.calls.release(workers.calls.started());
    workers.until_calls(12).await;
    workers.calls.release(0..60);
    workers.settle().await;
    assert_eq!(workers.calls.sorted(), Vec::from_iter(0..60));
    assert_eq!(workers.calls.most_per_group(), 3);
    assert_eq!(workers.calls.most_in_total(), 6);
    workers.stop().await;
}

async fn an_ordered_consumer_keeps_its_order_under_a_global_limit(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers
        .start(3, || worker().ordered().global_concurrency(2))
        .await;
    let jobs = (0..40).map(|number| job(number, &(number % 4).to_string(), &[Step::Hang, SHORT]));
    workers.world.publish(&Vec::from_iter(jobs)).await;
    workers.until_calls(2).await;
    workers.calls.release(0..40);
    workers.until_calls(40).await;
    for key in 0..4 {
        let of_key = workers
            .calls
            .started()
            .into_iter()
            .filter(|number| number % 4 == key);
        assert!(of_key.is_sorted(), "{:?}", workers.calls.started());
    }
    assert_eq!(workers.calls.most_in_total(), 2);
    workers.stop().await;
}

/// A job that waits for its retry has stepped aside. When it is due, it waits for the job that has its slot.
async fn retries_and_replays_wait_for_a_slot(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    for (first, limit) in [10, 20, 30].into_iter().zip(ONE_AT_A_TIME) {
        workers.start(2, || limit(worker())).await;
        let world = &workers.world;
        let holder = first + 2;
        let steps = [Step::RetryAfter, Step::RejectOnce, Step::Hang];
        let jobs = (first..)
            .zip(steps)
            .map(|(number, step)| job(number, "one", &[step, SHORT]));
        world.publish(&Vec::from_iter(jobs)).await;
        workers.until_started(holder).await;
        let before = workers.calls.started().len();

        let everything = MessageFilter::default();
        assert!(
            world
                .admin()
                .act(Action::RetryNow(everything.clone().into()))
                .await
                .unwrap()
        );
        assert!(world.admin().replay(everything).await.unwrap());
        workers.until_queued(3).await;
        world.publish(&of_one_key([first + 3])).await;
        workers.until_queued(4).await;
        assert_eq!(workers.calls.started().len(), before);

        workers.calls.release([holder]);
        workers.settle().await;
        assert_eq!(workers.calls.started().len(), before + 3);
        assert_eq!(workers.calls.most_in_total(), 1);
        workers.stop().await;
    }
}

/// Each snoozing job is due again before the next one has ended.
async fn snoozing_jobs_starve_no_other_job_of_their_limit(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    let snooze = [
        Step::Sleep(Duration::from_millis(100)),
        Step::UnavailableFor(Duration::ZERO),
    ];
    workers
        .world
        .publish(&Vec::from_iter(
            (0..4).map(|number| job(number, "one", &snooze)),
        ))
        .await;
    for (first, limit) in [10, 20].into_iter().zip(ONE_AT_A_TIME) {
        workers.start(1, || limit(worker())).await;
        workers.until_calls(workers.calls.started().len() + 8).await;
        workers.world.publish(&of_one_key(first..first + 3)).await;
        for number in first..first + 3 {
            workers.until_started(number).await;
        }
        workers.stop().await;
    }
    assert_eq!(workers.calls.most_in_total(), 1);
}

/// All processes wake at once, and one of them reads the jobs. Polls are too rare to end the wait of the others.
async fn each_idle_process_takes_ready_jobs(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers
        .start(3, || worker().concurrency_per_key(1).concurrency(2))
        .await;
    for round in 0..8 {
        let numbers = round * 6..round * 6 + 6;
        let jobs = numbers
            .clone()
            .map(|number| job(number, &number.to_string(), &[Step::Hang]));
        workers.world.publish(&Vec::from_iter(jobs)).await;
        eventually("a job in each slot", Duration::from_secs(12), async || {
            workers.calls.started().len() as i64 == numbers.end
        })
        .await;
        workers.calls.release(numbers);
        workers.settle().await;
    }
    workers.stop().await;
}

#[handler(consumer = "worker")]
async fn hang(_: Job) -> Result<(), HandlerError> {
    println!("the job hangs");
    std::future::pending().await
}

async fn a_kill_frees_its_slot(cell: Cell) {
    let limited = |consumer: Consumer| {
        let consumer = consumer.global_concurrency(1).concurrency_per_key(1);
        consumer.ack_wait(Duration::from_secs(3))
    };
    child::serve_if_spawned(cell, [limited(handlers![hang])]).await;
    let mut workers = Workers::open(cell).await;
    workers.world.publish(&[job(1, "one", &[])]).await;
    let process = spawn(&workers.world);
    process.line_with("the job hangs", DEADLINE).await;
    workers.start(1, || limited(worker())).await;
    workers
        .world
        .publish(&[job(2, "one", &[]), job(3, "other", &[])])
        .await;
    workers.until_rows("outbox_queue_claim", 3).await;

    // Three heartbeats take as long as the ack wait. They keep the slot.
    let mut leases = BTreeSet::new();
    eventually("four heartbeats", DEADLINE, async || {
        leases.extend(running_until(&workers).await);
        leases.len() > 4
    })
    .await;
    assert_eq!(workers.calls.started(), [0; 0]);

    process.kill();
    workers.settle().await;
    assert_eq!(workers.calls.sorted(), [1, 2, 3]);
    workers.stop().await;
}

/// Returns the ends of the taken slots, as texts.
async fn running_until(workers: &Workers) -> Vec<String> {
    let db = &workers.world.db.connection;
    let sql = "SELECT CAST(running_until AS CHAR(40)) FROM outbox_queue_claim WHERE running_until IS NOT NULL";
    let rows = db
        .query_all_raw(Statement::from_string(db.get_database_backend(), sql))
        .await;
    rows.unwrap()
        .iter()
        .map(|row| row.try_get_by_index(0).unwrap())
        .collect()
}
