//! The crashes of one job delay no other work.

use outbox::admin::{Action, MessageFilter};
use outbox_tests::Operate;

use super::support::{Workers, job, on_each_broker, worker};
use crate::consume::{
    cell::Cell,
    service::{Step, jobs},
};

on_each_broker!(a_process_that_isolates_a_job_leaves_the_other_jobs_to_other_processes);

async fn a_process_that_isolates_a_job_leaves_the_other_jobs_to_other_processes(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    let limited = || worker().global_concurrency(8);
    workers.start(1, limited).await;
    let steps = [Step::RetryAfter, Step::Hang];
    workers.world.publish(&[job(0, "long", &steps)]).await;
    workers
        .until_rows("outbox_queue_claim WHERE running_until IS NULL", 1)
        .await;
    // Two crashes leave two open attempts.
    workers
        .world
        .run("UPDATE outbox_attempt SET open_starts = 2")
        .await;
    let admin = workers
        .world
        .real_clock_bus()
        .admin()
        .broker(workers.world.broker());
    assert!(
        admin
            .act(Action::RetryNow(MessageFilter::default().into()))
            .await
            .unwrap()
    );
    workers.until_calls(2).await;

    workers.world.publish(&jobs(40, |_| Vec::new())).await;
    workers.until_queued(41).await;
    workers.start(1, limited).await;
    workers.until_calls(42).await;
    let report = workers.processes[0].health().report();
    assert_eq!(report.consumers[0].isolated.len(), 1);

    // The process works again after the isolation.
    workers.calls.release([0]);
    workers.processes.remove(1).stop().await.unwrap();
    workers.world.publish(&[job(41, "later", &[])]).await;
    workers.until_started(41).await;
    workers.stop().await;
}
