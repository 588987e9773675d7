//! The rate limit works together with keys, slots and retries.

use std::time::Duration;

use super::support::{Workers, job, on_each_broker, worker};
use crate::consume::{
    cell::Cell,
    job_service::{Step, of_one_key},
};

on_each_broker!(
    waiting_jobs_leave_tokens_for_new_ones,
    one_busy_key_gets_the_tokens_of_all_processes,
    a_copy_uses_no_token,
    a_message_is_replaced_while_it_waits_for_its_token,
);

const SECOND: Duration = Duration::from_secs(1);

/// The snoozing jobs ask for three times the rate.
async fn waiting_jobs_leave_tokens_for_new_ones(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(1, || worker().rate_limit(10, SECOND)).await;
    let snoozing =
        (100..115).map(|number| job(number, "down", &[Step::UnavailableFor(SECOND / 2)]));
    workers.world.publish(&Vec::from_iter(snoozing)).await;
    workers.until_calls(30).await;
    workers.world.publish(&of_one_key(0..10)).await;
    for number in 0..10 {
        workers.until_started(number).await;
    }
    workers.stop().await;
}

/// A process has every third tick. So two calls in a row are less than two ticks apart only in different processes.
async fn one_busy_key_gets_the_tokens_of_all_processes(cell: Cell) {
    const TICK: Duration = Duration::from_millis(550);
    let mut workers = Workers::open(cell).await;
    workers
        .start(3, || worker().ordered().rate_limit(2, SECOND))
        .await;
    workers.world.publish(&of_one_key(0..100)).await;
    // The test does not measure a rate, which a busy machine would lower. It waits for a series of consecutive ticks.
    outbox_tests::eventually("six calls in consecutive ticks", 60 * SECOND, async || {
        let times = workers.calls.start_times();
        let gaps = Vec::from_iter(times.windows(2).map(|pair| pair[1] - pair[0]));
        let is_consecutive = |gap: &Duration| (TICK / 2..TICK * 3 / 2).contains(gap);
        let has_series = gaps
            .windows(6)
            .any(|series| series.iter().all(is_consecutive));
        has_series.then_some(()).ok_or(format!("{gaps:?}"))
    })
    .await;
    assert!(workers.calls.started().is_sorted());
    workers.stop().await;
}

/// With a token each, the copies would outlast the test's deadline.
async fn a_copy_uses_no_token(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    let jobs = Vec::from_iter((0..40).map(|number| job(number, &number.to_string(), &[])));
    workers.start(1, worker).await;
    workers.world.publish(&jobs).await;
    workers.until_calls(40).await;
    workers.settle().await;
    for limit in [|it| it, |it: outbox::Consumer| it.concurrency_per_key(1)] {
        workers.stop().await;
        workers
            .start(1, || limit(worker().rate_limit(1, 3 * SECOND)))
            .await;
        workers.world.publish(&jobs).await;
        workers.settle().await;
    }
    assert_eq!(workers.calls.started().len(), 40);
    workers.stop().await;
}

async fn a_message_is_replaced_while_it_waits_for_its_token(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers
        .start(1, || {
            worker()
                .latest_per_key(outbox::Replace::AnyPayload)
                .rate_limit(1, 6 * SECOND)
        })
        .await;
    workers.world.publish(&of_one_key([1])).await;
    workers.until_started(1).await;
    workers.settle().await;
    for (number, queued) in [(2, 1), (3, 2)] {
        workers.world.publish(&of_one_key([number])).await;
        workers.until_queued(queued).await;
    }
    workers.settle().await;
    assert_eq!(workers.calls.started(), [1, 3]);
    workers.stop().await;
}
