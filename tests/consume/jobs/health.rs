//! Waiting for a slot or a token is no stall. A slot that nobody frees is one.

use std::time::Duration;

use outbox::{
    admin::Advice,
    health::{Problem, ProblemKind},
};
use outbox_tests::{Database, eventually, set_periods, test_on};

use super::support::{Workers, job, worker};
use crate::{
    consume::{
        cell::{Cell, Mode},
        service::{Step, of_one_key},
    },
    support::shop::DEADLINE,
};

async fn open(database: Database) -> Workers {
    set_periods(|periods| {
        periods.heartbeat = Duration::from_secs(1);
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
        .start(2, || worker().latest_per_key().global_concurrency(1))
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
    // A consumer with a global limit cannot share transactions.
    let advice = Advice::of(&problem.notice_if(false)).text;
    assert!(advice.ends_with("or add processes."), "{advice}");
    workers.calls.release([0]);
    workers.stop().await;
}

async fn waiting_for_a_token_is_no_stall(database: Database) {
    let mut workers = open(database).await;
    let rarely = Duration::from_hours(24 * 365 * 100);
    workers
        .start(1, || worker().latest_per_key().rate_limit(1, rarely))
        .await;
    workers.world.publish(&of_one_key(1..5)).await;
    let problem = verdict(&workers, OF_BACKLOGS).await;
    assert!(
        problem.kind() == ProblemKind::Behind && problem.is_notice(),
        "{problem}"
    );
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

test_on!(waiting_for_a_slot_is_no_stall: postgres, mariadb, sqlite);
test_on!(waiting_for_a_token_is_no_stall: postgres, mariadb, sqlite);
test_on!(a_slot_that_nobody_frees_is_a_stall: postgres, mariadb, sqlite);
