//! The crashes of one job delay no other work.

use std::{sync::Arc, time::Duration};

use outbox::{
    HandlerError, State,
    admin::{Action, MessageFilter},
    handler, handlers,
};
use outbox_tests::{Operate, eventually};
use parking_lot::Mutex;

use super::support::{Workers, job, on_each_broker, worker};
use crate::{
    consume::{
        cell::Cell,
        job_service::{Job, Step, jobs},
    },
    support::shop::DEADLINE,
};

on_each_broker!(
    the_batch_of_a_killed_process_returns_as_a_batch,
    a_process_that_isolates_a_job_leaves_the_other_jobs_to_other_processes
);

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

/// The sizes of the calls of one process.
#[derive(Default)]
struct Batches {
    sizes: Mutex<Vec<usize>>,
    hangs: bool,
}

#[handler(consumer = "worker")]
async fn run_batch(jobs: Vec<Job>, batches: State<Arc<Batches>>) -> Result<(), HandlerError> {
    batches.sizes.lock().push(jobs.len());
    if batches.hangs {
        std::future::pending::<()>().await;
    }
    Ok(())
}

async fn the_batch_of_a_killed_process_returns_as_a_batch(cell: Cell) {
    const JOBS: usize = 100;
    let workers = Workers::open(cell).await;
    let world = &workers.world;
    world.publish(&jobs(JOBS as i64, |_| Vec::new())).await;
    let mut sizes = Vec::new();
    for hangs in [true, false] {
        let batches = Arc::new(Batches {
            hangs,
            ..Batches::default()
        });
        let consumer = handlers![run_batch]
            .linger(Duration::from_millis(700))
            .ack_wait(Duration::from_secs(3));
        let runtime = world.real_clock_bus().runtime().state(Arc::clone(&batches));
        // A drop ends the process as a kill does.
        let _process = world.start_runtime(runtime.consumer(consumer)).await;
        eventually("the calls", DEADLINE, async || {
            let called: usize = batches.sizes.lock().iter().sum();
            (called >= JOBS).then_some(()).ok_or(format!("{called}"))
        })
        .await;
        sizes = batches.sizes.lock().clone();
    }
    assert!(sizes.len() <= JOBS / 4, "{sizes:?}");
}
