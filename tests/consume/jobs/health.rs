//! Waiting for a slot or a token is no stall. A slot that nobody frees is one. Tolerated failures are notices.

use std::time::Duration;

use outbox::{
    Backoff, HandlerError, Replace,
    admin::Advice,
    handler, handlers,
    health::{Problem, ProblemKind},
};
use outbox_tests::{Database, eventually, set_periods, test_on};

use super::support::{Workers, job, worker};
use crate::{
    consume::{
        cell::{Cell, Mode},
        job_service::{Job, Step, jobs, of_one_key},
    },
    support::shop::DEADLINE,
};

async fn open(database: Database) -> Workers {
    set_periods(|periods| {
        periods.heartbeat = Duration::from_secs(1);
        periods.early_heartbeat = periods.heartbeat;
        periods.consumer_backlog = Duration::from_secs(1);
        periods.failing = Duration::from_secs(4);
        periods.late = Duration::from_secs(8);
    });
    Workers::open(Cell::of(Mode::Plain, database)).await
}

/// Waits until the consumer's backlog is old enough to be judged, and returns the problem.
async fn verdict(workers: &Workers, kinds: &[ProblemKind]) -> Problem {
    let admin = workers.world.real_clock_bus().admin();
    eventually("a problem of the backlog", DEADLINE, async || {
        let problems = admin.overview().await.problems;
        problems
            .into_iter()
            .find(|problem| kinds.contains(&problem.kind()))
    })
    .await
}

const OF_BACKLOGS: &[ProblemKind] = &[ProblemKind::Behind, ProblemKind::Stalled];

async fn waiting_for_a_slot_is_no_stall(database: Database) {
    let mut workers = open(database).await;
    workers
        .start(2, || {
            worker()
                .latest_per_key(Replace::AnyPayload)
                .global_concurrency(1)
        })
        .await;
    workers
        .world
        .publish(&[job(0, "first", &[Step::Hang])])
        .await;
    workers.until_started(0).await;
    workers.world.publish(&of_one_key(1..5)).await;
    let problem = verdict(&workers, OF_BACKLOGS).await;
    assert!(
        problem.kind() == ProblemKind::Behind && problem.is_notice(),
        "{problem}"
    );
    assert_eq!(
        problem.error(),
        Some("it has reached its `global_concurrency` of 1")
    );
    let advice = Advice::of(&problem.notice_if(false)).text;
    assert!(advice.contains("more processes do not help"), "{advice}");
    workers.calls.release([0]);
    workers.stop().await;
}

/// The second consumer shows when a backlog of this age is judged.
async fn a_long_job_alone_is_no_backlog(database: Database) {
    let mut workers = open(database).await;
    // A heartbeat lists a job only after five seconds, and a busy machine needs some more.
    set_periods(|periods| periods.late = Duration::from_secs(20));
    workers.start(1, worker).await;
    workers
        .start(1, || {
            worker()
                .named("narrow")
                .independent_of("worker")
                .concurrency(1)
        })
        .await;
    let jobs = [job(1, "a", &[Step::Hang]), job(2, "b", &[Step::Hang])];
    workers.world.publish(&jobs).await;
    verdict(&workers, OF_BACKLOGS).await;
    let overview = workers.world.real_clock_bus().admin().overview().await;
    let behind = Vec::from_iter(overview.problems.iter().map(Problem::summary));
    assert!(
        behind.len() == 1 && behind[0].contains("`narrow`"),
        "{behind:?}"
    );
    workers.calls.release([1, 2]);
    workers.stop().await;
}

async fn waiting_for_a_token_is_no_stall(database: Database) {
    let mut workers = open(database).await;
    let rarely = Duration::from_hours(24 * 365 * 100);
    workers
        .start(1, || {
            worker()
                .latest_per_key(Replace::AnyPayload)
                .rate_limit(1, rarely)
        })
        .await;
    workers.world.publish(&of_one_key(1..5)).await;
    let problem = verdict(&workers, OF_BACKLOGS).await;
    assert!(
        problem.kind() == ProblemKind::Behind && problem.is_notice(),
        "{problem}"
    );
    assert!(problem.to_string().contains("`rate_limit`"), "{problem}");
    workers.stop().await;
}

async fn a_slot_that_nobody_frees_is_a_stall(database: Database) {
    let mut workers = open(database).await;
    workers.start(1, || worker().global_concurrency(1)).await;
    workers
        .world
        .publish(&[job(0, "first", &[Step::RetryAfter])])
        .await;
    workers.until_started(0).await;
    workers
        .until_rows("outbox_queue_claim WHERE running_until IS NULL", 1)
        .await;
    workers
        .world
        .run("UPDATE outbox_queue_claim SET running_until = due_at")
        .await;
    workers.world.publish(&of_one_key(1..5)).await;
    assert!(!verdict(&workers, &[ProblemKind::Stalled]).await.is_notice());
    workers.stop().await;
}

#[handler(consumer = "worker", max_attempts = 1000, backoff = Backoff::fixed(Duration::from_millis(500)))]
async fn deliver(job: Job) -> Result<(), HandlerError> {
    match job.steps.first() {
        Some(Step::Fail) => Err(HandlerError::retry("503")),
        Some(Step::Reject) => Err(HandlerError::reject("410")),
        _ => Ok(()),
    }
}

#[handler(consumer = "audit")]
async fn audit(job: Job) -> Result<(), HandlerError> {
    if job.number == 0 {
        return Err(HandlerError::reject("the audit has a bug"));
    }
    Ok(())
}

async fn tolerated_failures_are_notices_until_nearly_nothing_succeeds(database: Database) {
    let mut workers = open(database).await;
    workers
        .start(1, || handlers![deliver].tolerate_failures())
        .await;
    workers
        .start(1, || handlers![audit].independent_of("worker"))
        .await;
    let world = &workers.world;
    let admin = world.real_clock_bus().admin();
    let errors = async || {
        let mut problems = admin.overview().await.problems;
        problems.retain(|problem| !problem.is_notice());
        problems
    };
    let steps = |number| match number {
        1 => vec![Step::Fail],
        2 => vec![Step::Reject],
        _ => Vec::new(),
    };
    world.publish(&jobs(30, steps)).await;
    // These attempts take longer than each period after which a problem becomes an error.
    workers
        .until_rows("outbox_attempt WHERE attempts > 35", 1)
        .await;
    assert_eq!(errors().await, []);
    for kind in [ProblemKind::Retrying, ProblemKind::DeadLetters] {
        assert!(verdict(&workers, &[kind]).await.is_notice());
    }

    world.publish(&[job(0, "bug", &[])]).await;
    workers.until_rows("outbox_dead_letter", 2).await;
    let errors_of_audit = format!("{:?}", errors().await);
    assert!(
        errors_of_audit.contains("1 message could not") && errors_of_audit.contains("has a bug"),
        "{errors_of_audit}"
    );
    world
        .run("UPDATE outbox_dead_letter SET reason = 'undecodable'")
        .await;
    assert!(format!("{:?}", errors().await).contains("2 messages could not"));

    world
        .publish(&Vec::from_iter((100..120).map(|number| {
            job(number, &format!("host-{number}"), &[Step::Fail])
        })))
        .await;
    let failing = eventually("the error", DEADLINE, async || {
        let mut errors = errors().await.into_iter();
        errors.find(|problem| problem.kind() == ProblemKind::HandlersFailing)
    })
    .await;
    let advice = Advice::of(&failing).text;
    assert!(advice.contains("expects single failures"), "{advice}");
    workers.stop().await;
}

test_on!(tolerated_failures_are_notices_until_nearly_nothing_succeeds: postgres, mariadb, mysql, sqlite);
test_on!(waiting_for_a_slot_is_no_stall: postgres, mariadb, sqlite);
test_on!(waiting_for_a_token_is_no_stall: postgres, mariadb, sqlite);
test_on!(a_slot_that_nobody_frees_is_a_stall: postgres, mariadb, sqlite);
test_on!(a_long_job_alone_is_no_backlog: postgres, sqlite);

/// A lock delays the heartbeats, as an outage or a frozen process would.
#[tokio::test(flavor = "multi_thread")]
async fn a_slot_that_expires_under_its_handler_is_reported() {
    use sea_orm::{ConnectionTrait, TransactionTrait};

    let mut workers = open(Database::Postgres).await;
    let limited = || {
        worker()
            .global_concurrency(1)
            .ack_wait(Duration::from_secs(3))
    };
    workers.start(1, limited).await;
    let hanging = job(0, "first", &[Step::Hang]);
    workers.world.publish(&[hanging]).await;
    workers.until_started(0).await;

    let lock = workers.world.db.connection.begin().await.unwrap();
    let expired =
        "SELECT 1 FROM outbox_queue_claim WHERE running_until < clock_timestamp() - INTERVAL '1 s'";
    lock.execute_unprepared("SELECT 1 FROM outbox_queue_claim FOR UPDATE")
        .await
        .unwrap();
    eventually("the slot has expired", DEADLINE, async || {
        lock.execute_unprepared(expired)
            .await
            .unwrap()
            .rows_affected()
            > 0
    })
    .await;
    lock.rollback().await.unwrap();

    let admin = workers.world.real_clock_bus().admin();
    let problem = eventually("the report", DEADLINE, async || {
        let mut problems = admin.overview().await.problems.into_iter();
        problems.find(|it| {
            it.summary()
                .contains("may have exceeded its concurrency limit")
        })
    })
    .await;
    assert!(problem.is_notice(), "{problem}");
}
