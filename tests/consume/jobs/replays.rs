//! The canary of a replay waits for a long job, and for a token.

use std::time::Duration;

use outbox::admin::{Action, MessageFilter, ReplayOptions};
use outbox_tests::Database;

use super::support::{Workers, worker};
use crate::consume::{
    cell::{Cell, Mode},
    job_service::{Step, jobs},
};

/// This is longer than the time-out of a canary.
const LONG: Duration = Duration::from_secs(32);

/// Makes dead letters of `count` jobs, and replays them in a process with `consumer`.
async fn replay(count: i64, after_repair: Step, consumer: fn() -> outbox::Consumer) {
    let mut workers = Workers::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    workers.start(1, worker).await;
    let steps = |_| vec![Step::RejectOnce, after_repair.clone()];
    workers.world.publish(&jobs(count, steps)).await;
    workers.until_rows("outbox_dead_letter", count).await;
    workers.stop().await;

    workers.start(1, consumer).await;
    let action = Action::StartReplay(MessageFilter::default().into(), ReplayOptions::default());
    let admin = workers.world.real_clock_bus().admin();
    let outcome = admin.run(action, "ann", "").await.unwrap();
    assert!(outcome.summary.ends_with("is started"), "{outcome:?}");
    assert_eq!(workers.world.count("outbox_dead_letter").await, 0);
    workers.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canary_waits_for_its_long_job_and_for_its_token() {
    let rarely = || worker().rate_limit(1, Duration::from_secs(14));
    tokio::join!(
        Box::pin(replay(1, Step::Sleep(LONG), worker)),
        Box::pin(replay(3, Step::Sleep(Duration::ZERO), rarely)),
    );
}
