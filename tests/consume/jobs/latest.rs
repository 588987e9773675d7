//! With `latest_per_key`, only the newest waiting message of a key and type runs.

use outbox::{
    Consumer, IntegrationEvent, Replace,
    admin::{Action, Component, EntryKind, MessageRef},
    handlers,
};
use outbox_tests::{Operate, eventually};
use uuid::Uuid;

use super::support::{Workers, job, on_each_broker, run_job, run_redo, worker};
use crate::{
    consume::{
        cell::Cell,
        job_service::{Job, Redo, Step, of_one_key, redos},
        publish::message,
    },
    support::shop::DEADLINE,
};

on_each_broker!(
    only_the_newest_of_a_key_and_type_runs,
    jobs_of_two_tenants_and_different_jobs_without_a_key_all_run,
    different_payloads_of_a_key_all_run_unless_any_may_be_replaced,
    a_copy_replaces_nothing,
    a_newer_message_replaces_one_that_waits_for_its_retry,
    a_job_that_always_fails_becomes_a_dead_letter_although_it_is_replaced,
    a_replay_runs_and_replaces_nothing,
    steady_publishing_postpones_no_run,
    messages_are_replaced_behind_a_global_limit_and_a_pause,
);

fn latest() -> Consumer {
    worker().latest_per_key(Replace::AnyPayload)
}

async fn only_the_newest_of_a_key_and_type_runs(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.world.declare("worker", Redo::SUBJECT).await;
    workers
        .start(3, || {
            handlers![run_job, run_redo].latest_per_key(Replace::AnyPayload)
        })
        .await;
    let world = &workers.world;
    world.publish(&[job(1, "one", &[Step::Hang])]).await;
    workers.until_started(1).await;

    world.publish(&of_one_key(2..=200)).await;
    world.publish(&redos([301, 302])).await;
    world.publish(&of_one_key([201])).await;
    workers.until_queued(203).await;
    world.publish(&[job(400, "other", &[])]).await;
    workers.until_started(400).await;
    workers.calls.release([1]);
    workers.settle().await;

    assert_eq!(workers.calls.sorted(), [1, 201, 302, 400]);
    assert_eq!(workers.calls.most_per_group(), 1);
    let reports = workers
        .processes
        .iter()
        .map(|process| process.health().report());
    assert_eq!(
        reports
            .map(|report| report.consumers[0].replaced)
            .sum::<u64>(),
        200
    );
    for (number, expected) in [(2, EntryKind::Replaced), (201, EntryKind::Handled)] {
        let id = MessageRef::from(message(&job(number, "one", &[])).id.unwrap());
        let entries = world.admin().history(&id).await.unwrap().entries;
        let of_worker = entries.iter().filter(|entry| entry.consumer.is_some());
        assert_eq!(
            Vec::from_iter(of_worker.map(|entry| entry.kind)),
            [expected]
        );
    }
    workers.stop().await;
}

async fn jobs_of_two_tenants_and_different_jobs_without_a_key_all_run(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(2, latest).await;
    let world = &workers.world;
    let keyless = |number, steps: &[Step]| Job {
        key: None,
        ..job(number, "", steps)
    };
    let first = [job(1, "7", &[Step::Hang]), keyless(10, &[Step::Hang])];
    world.publish(&first).await;
    workers.until_calls(2).await;

    for (number, tenant) in [(2, "a"), (3, "b"), (4, "a")] {
        let mut message = message(&job(number, "7", &[]));
        message.headers.append("tenant", tenant);
        let trace = format!("00-{number:032}-{number:016}-01");
        message.headers.append("traceparent", trace);
        assert!(world.store(message).await);
    }
    // The same job is published twice, with two ids.
    for number in [11, 12, 12] {
        let mut message = message(&keyless(number, &[]));
        let id = Uuid::now_v7();
        let others = message.headers.iter().filter(|(name, _)| *name != "ce-id");
        message.headers = others
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        message.headers.append("ce-id", id.to_string());
        message.id = Some(id);
        assert!(world.store(message).await);
    }
    workers.until_rows("outbox_queue_claim", 8).await;
    workers.calls.release([1, 10]);
    workers.settle().await;
    assert_eq!(workers.calls.sorted(), [1, 3, 4, 10, 11, 12]);
    workers.stop().await;
}

/// Stores a job of the key `7` with a new id. Its number stands for a tenant in the payload.
async fn store_for_tenant(workers: &Workers, tenant: i64) {
    let unique = Step::FailWith(Uuid::now_v7().to_string());
    let mut stored = message(&job(tenant, "7", &[unique]));
    stored.payload = message(&job(tenant, "7", &[])).payload;
    assert!(workers.world.store(stored).await);
}

/// The first build leaves claims whose hash ignores the payload, as version 0.1 does.
async fn different_payloads_of_a_key_all_run_unless_any_may_be_replaced(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.stop_timeout = Some(std::time::Duration::from_secs(2));
    workers.start(1, latest).await;
    workers.world.publish(&[job(0, "7", &[Step::Hang])]).await;
    workers.until_started(0).await;
    for tenant in [1, 2] {
        store_for_tenant(&workers, tenant).await;
    }
    workers.until_rows("outbox_queue_claim", 3).await;
    workers.stop().await;

    workers
        .start(1, || worker().latest_per_key(Replace::EqualPayload))
        .await;
    workers.until_calls(2).await;
    for tenant in [3, 4, 3, 4, 3] {
        store_for_tenant(&workers, tenant).await;
    }
    workers.until_rows("outbox_queue_claim", 8).await;
    workers.calls.release([0]);
    workers.settle().await;
    assert_eq!(workers.calls.sorted(), [0, 0, 1, 2, 3, 4]);
    workers.stop().await;
}

/// The copies are those of a handled, a running and a waiting message, and later that of a replaced one.
async fn a_copy_replaces_nothing(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(2, latest).await;
    let world = &workers.world;
    let running = [job(2, "one", &[Step::Hang])];
    world.publish(&of_one_key([1])).await;
    workers.until_started(1).await;
    world.publish(&running).await;
    workers.until_started(2).await;

    world.publish(&of_one_key([3, 4])).await;
    world.publish(&of_one_key([3, 1])).await;
    world.publish(&running).await;
    workers.until_queued(6).await;
    workers.calls.release([2]);
    workers.settle().await;
    assert_eq!(workers.calls.started(), [1, 2, 4]);

    world.publish(&of_one_key([3])).await;
    world.publish(&[job(5, "other", &[])]).await;
    workers.until_started(5).await;
    workers.settle().await;
    assert_eq!(workers.calls.started(), [1, 2, 4, 5]);
    workers.stop().await;
}

/// The second message arrives during the first one's call, and the third one while the second one waits.
async fn a_newer_message_replaces_one_that_waits_for_its_retry(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(2, latest).await;
    let world = &workers.world;
    world
        .publish(&[job(1, "one", &[Step::Hang, Step::RetryAfter])])
        .await;
    workers.until_started(1).await;
    world.publish(&[job(2, "one", &[Step::RetryAfter])]).await;
    workers.until_queued(2).await;
    workers.calls.release([1]);
    workers.until_started(2).await;
    workers
        .until_rows("outbox_queue_claim WHERE running_until IS NULL", 1)
        .await;

    world.publish(&of_one_key([3])).await;
    workers.until_started(3).await;
    workers.settle().await;
    assert_eq!(workers.calls.started(), [1, 2, 3]);
    workers.until_rows("outbox_attempt", 0).await;
    workers.stop().await;
}

async fn a_job_that_always_fails_becomes_a_dead_letter_although_it_is_replaced(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers
        .start(2, || latest().options(|options| options.max_attempts(3)))
        .await;
    let world = &workers.world;
    for number in 1..=2 {
        world
            .publish(&[job(number, "one", &[Step::RetryAfter])])
            .await;
        let has_failed =
            format!("outbox_attempt WHERE attempts = {number} AND next_attempt_at IS NOT NULL");
        workers.until_rows(&has_failed, 1).await;
    }
    world.publish(&[job(3, "one", &[Step::RetryAfter])]).await;
    let letter = eventually("a dead letter", DEADLINE, async || {
        world.dead_letters().await.pop()
    })
    .await;
    assert_eq!((&*letter.reason, letter.attempts), ("out-of-attempts", 3));

    // The next job starts with its first attempt.
    world.publish(&[job(4, "one", &[Step::RetryAfter])]).await;
    workers
        .until_rows("outbox_attempt WHERE attempts = 1", 1)
        .await;
    assert_eq!(workers.calls.started(), [1, 2, 3, 4]);
    workers.stop().await;
}

async fn a_replay_runs_and_replaces_nothing(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(2, latest).await;
    let world = &workers.world;
    world.publish(&[job(1, "one", &[Step::RejectOnce])]).await;
    let letter = eventually("a dead letter", DEADLINE, async || {
        world.dead_letters().await.pop()
    })
    .await;
    world.publish(&[job(2, "one", &[Step::Hang])]).await;
    workers.until_started(2).await;
    world.publish(&of_one_key([3])).await;
    workers.until_queued(2).await;

    world.replay(&letter).await;
    workers.until_queued(3).await;
    workers.calls.release([2]);
    workers.settle().await;
    assert_eq!(workers.calls.started(), [1, 2, 3, 1]);
    assert_eq!(workers.calls.most_per_group(), 1);
    workers.stop().await;
}

async fn steady_publishing_postpones_no_run(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(3, latest).await;
    let slow = [Step::Sleep(std::time::Duration::from_millis(100))];
    let mut last = 0;
    let publishing = async {
        while workers.calls.started().len() < 10 {
            last += 1;
            workers.world.publish(&[job(last, "one", &slow)]).await;
        }
    };
    tokio::time::timeout(DEADLINE, publishing)
        .await
        .expect("ten runs");
    workers.until_started(last).await;
    workers.settle().await;
    let started = workers.calls.started();
    assert!(started.is_sorted(), "{started:?}");
    assert_eq!(workers.calls.most_per_group(), 1);
    workers.stop().await;
}

async fn messages_are_replaced_behind_a_global_limit_and_a_pause(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(2, || latest().global_concurrency(1)).await;
    let world = &workers.world;
    world.publish(&[job(0, "first", &[Step::Hang])]).await;
    workers.until_started(0).await;
    let component = || Component::Consumer("worker".to_owned());
    let jobs = |numbers: std::ops::Range<i64>| {
        Vec::from_iter(numbers.map(|number| job(number, &(number % 3).to_string(), &[])))
    };
    world.publish(&jobs(1..700)).await;
    workers.until_queued(700).await;

    world.admin().act(Action::Pause(component())).await.unwrap();
    eventually("the pause", DEADLINE, async || {
        let mut reports = workers
            .processes
            .iter()
            .map(|process| process.health().report());
        reports.all(|report| report.consumers[0].paused)
    })
    .await;
    workers.calls.release([0]);
    workers.until_queued(699).await;
    assert_eq!(workers.calls.started(), [0]);

    world
        .admin()
        .act(Action::Resume(component()))
        .await
        .unwrap();
    workers.settle().await;
    assert_eq!(workers.calls.sorted(), [0, 697, 698, 699]);
    assert_eq!(workers.calls.most_in_total(), 1);
    workers.stop().await;
}

/// The newest message of a key can be the last one of a burst. So the burst must enter the queue, although the busy
/// consumer reads none of it. Kafka fills its queues with the same code.
#[cfg(feature = "rabbitmq")]
#[tokio::test(flavor = "multi_thread")]
async fn a_burst_leaves_rabbitmq_while_the_consumer_is_busy() {
    use futures_util::future::join_all;
    use outbox_tests::Database;

    use super::support::BURST;
    use crate::consume::cell::{Broker, Mode};

    let cell = Cell {
        library: crate::consume::cell::Library::SeaOrm,
        broker: Broker::RabbitMq,
        mode: Mode::Plain,
        database: Database::Postgres,
    };
    let mut workers = Workers::open(cell).await;
    // After a time-out, the consumer would read the queue again.
    let patient = || latest().options(|options| options.timeout(DEADLINE * 10));
    workers.start(1, || patient().concurrency(1)).await;
    let world = &workers.world;
    world.publish(&[job(0, "one", &[Step::Hang])]).await;
    workers.until_started(0).await;

    for jobs in of_one_key(1..=BURST).chunks(250) {
        let stored = join_all(jobs.iter().map(|job| world.store(message(job)))).await;
        assert!(!stored.contains(&false));
    }

    workers.until_queued(BURST + 1).await;
    workers.calls.release([0]);
    workers.stop().await;
}
