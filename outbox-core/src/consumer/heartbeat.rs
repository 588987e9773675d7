//! Heartbeats: they tell the broker and the attempt log that messages are still in flight.

use std::{convert::Infallible, time::Duration};

use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep};

use super::{
    in_flight::{InFlight, OpenStart},
    shared::Shared,
};
use crate::{store::RuntimeStore, telemetry::Chain};

/// How much longer than its time-out an attempt can need.
pub(super) const GRACE: Duration = Duration::from_secs(30);

/// Sends three heartbeats per ack wait, until it is dropped.
///
/// This runs in the handler's task. So a handler that blocks its thread stops the heartbeats, and its message goes to
/// another process.
pub(super) async fn heartbeats<S: RuntimeStore>(
    shared: &Shared<S>,
    flights: &[InFlight],
) -> Infallible {
    let (consumer, period) = (&shared.settings.name, shared.settings.ack_wait / 3);
    let overdue = Instant::now() + shared.settings.longest_timeout() + GRACE;
    sleep(period).await;
    // Two loops, so that an outage of the broker does not end a lock in the database.
    let broker = repeat(period, flights, |flight| async move {
        // Another process may be able to use the database.
        let is_stuck = Instant::now() > overdue && !shared.can_write();
        let settled = flight.settled.lock().await;
        if !*settled
            && !is_stuck
            && let Err(error) = flight.delivered.handle.in_progress().await
        {
            tracing::debug!(%consumer, error = %Chain(&error), "a heartbeat could not be sent");
        }
    });
    let starts: Vec<_> = flights
        .iter()
        .flat_map(|flight| [&flight.start, &flight.schedule_lock])
        .collect();
    let attempt_log = repeat(period, &starts, |open| async move {
        if let Some(OpenStart { id, start, .. }) = &*open.lock().await
            && !start.exclusive_for.is_zero()
            && let Err(error) = shared.store.renew_attempt(consumer, *id, start).await
        {
            tracing::debug!(%consumer, error = %Chain(&error), "the lock of a running message could not be renewed");
        }
    });
    Box::pin(join(broker, attempt_log)).await.0
}

async fn repeat<'a, T, F: Future<Output = ()>>(
    period: Duration,
    items: &'a [T],
    send: impl Fn(&'a T) -> F,
) -> Infallible {
    loop {
        let next = sleep(period);
        join_all(items.iter().map(&send)).await;
        next.await;
    }
}
