//! Heartbeats tell the broker and the attempt log that messages are still in flight.

use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    in_flight::{InFlightDelivery, OwnAttempt},
    running_consumer::RunningConsumer,
};
use crate::{store::RuntimeStore, telemetry::Chain};

/// The time that an attempt can need beyond its handler's time-out, for its layers and its settlement.
pub(super) const GRACE: Duration = Duration::from_secs(30);

/// Sends three heartbeats per ack wait, until the future is dropped.
///
/// The future runs in the handler's task. So a handler that blocks its thread stops the heartbeats, and its message
/// goes to another process.
pub(super) async fn heartbeats<S: RuntimeStore>(
    running: &RunningConsumer<S>,
    deliveries: &[InFlightDelivery],
) -> ! {
    let consumer = &running.settings.name;
    let period = running.settings.ack_wait / 3;
    let overdue = Instant::now() + running.settings.longest_timeout() + GRACE;
    let watch = &LapseWatch::new(running);
    sleep(period).await;
    // The broker and the attempt log have separate loops. In one loop, a broker that hangs would delay the renewal of
    // the exclusive attempts (`attempt_log.rs`), and these locks would expire.
    let broker = repeat(period, deliveries, |in_flight| async move {
        // An overdue message that waits for the database gets no heartbeat. The broker then gives it to another
        // process, which may be able to use the database.
        let is_stuck = Instant::now() > overdue && !running.can_write();
        let settled = in_flight.settled.lock().await;
        if *settled || is_stuck {
            return;
        }
        match in_flight.delivered.handle.in_progress().await {
            Ok(()) => watch.renew(),
            Err(error) => {
                tracing::debug!(%consumer, error = %Chain(&error), "a heartbeat could not be sent");
            }
        }
    });
    let attempt_log = repeat(period, deliveries, |in_flight| async move {
        let own = in_flight.own_attempt.lock().await;
        let Some(OwnAttempt {
            id, open, partners, ..
        }) = own.as_ref().filter(|own| !own.open.exclusive_for.is_zero())
        else {
            return;
        };
        let mut renewed = running.store.renew_attempt(consumer, *id, open).await;
        for partner in partners {
            renewed = renewed.and(
                running
                    .store
                    .lock_attempts(partner, *id, open)
                    .await
                    .map(drop),
            );
        }
        if let Err(error) = renewed {
            tracing::debug!(%consumer, error = %Chain(&error), "the lock of a running message could not be renewed");
        }
    });
    Box::pin(join(broker, attempt_log)).await.0
}

/// Reports a time without heartbeats in which the slots of an executor's messages have expired.
///
/// The handler is not ended in such a lapse. On SQLite, its own transaction can delay the heartbeats, so it would never
/// finish.
struct LapseWatch<'a, S: RuntimeStore> {
    running: &'a RunningConsumer<S>,
    renewed_at: Mutex<Instant>,
}

impl<'a, S: RuntimeStore> LapseWatch<'a, S> {
    fn new(running: &'a RunningConsumer<S>) -> Self {
        Self {
            running,
            renewed_at: Mutex::new(Instant::now()),
        }
    }

    /// Ends the time without a heartbeat, and reports it if it was too long.
    fn renew(&self) {
        let settings = &self.running.settings;
        let limits = &settings.consumer_limits;
        if limits.key_limit.is_none() && limits.global_concurrency.is_none() {
            return;
        }
        let previous = std::mem::replace(&mut *self.renewed_at.lock(), Instant::now());
        let lapse = previous.elapsed();
        if lapse > settings.ack_wait {
            self.running.status.record_lapse(lapse);
            tracing::warn!(
                consumer = %settings.name, ?lapse,
                "a message in flight had no heartbeat for longer than `ack_wait`, so the consumer may have exceeded its \
                 concurrency limit"
            );
        }
    }
}

/// A handler can finish before the first heartbeat after a lapse.
impl<S: RuntimeStore> Drop for LapseWatch<'_, S> {
    fn drop(&mut self) {
        self.renew();
    }
}

/// Calls `send` for all items once per `period`, without end.
async fn repeat<'a, T, F: Future<Output = ()>>(
    period: Duration,
    items: &'a [T],
    send: impl Fn(&'a T) -> F,
) -> ! {
    loop {
        let next = sleep(period);
        join_all(items.iter().map(&send)).await;
        next.await;
    }
}
