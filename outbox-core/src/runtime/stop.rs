//! This module stops a runtime. All phases share one time-out, and a second ctrl-c or SIGTERM ends each wait.
//!
//! | phase | ends at the latest |
//! |---|---|
//! | the program's server finishes its requests, if it runs in `serve` | after two fifths of `stop_timeout` |
//! | running handlers finish | after four fifths of `stop_timeout` |
//! | the relays release their leases, and the store finishes its tasks | after `stop_timeout` |

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{RuntimeError, registration::Registration};
use crate::{
    Health, broker::ConsumerSpec, consumer::ConsumerSet, position::PositionKeeper,
    store::RuntimeStore,
};

/// How long a runtime whose start has failed waits for the relays to release their leases.
const UNDO_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stop waits for the store's tasks. Without them, messages wait for their ack wait or for a poll.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a stop waits until the last positions are recorded. Without them, the next start compares more messages.
const POSITION_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a stop.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of handlers that did not finish in time. Their transactions were rolled back, and their messages were
    /// returned to the broker.
    pub abandoned: usize,
    /// Whether the relay deleted all published rows and released its lease. If not, the next relay takes over when the
    /// lease expires.
    pub relay_released: bool,
}

/// The requests with which the program and the operating system stop a runtime.
#[derive(Debug, Clone)]
pub(super) struct StopSignals {
    /// The token that tells the program's server to stop. Cancelling `stop` also cancels this token.
    pub(super) stopping: CancellationToken,
    /// The time at which the stop began. The stop's time-out counts from this time.
    pub(super) began: Arc<OnceLock<Instant>>,
    /// The token that stops the consumers and the relays gracefully.
    pub(super) stop: CancellationToken,
    /// The token that ends all waits of a stop. The second signal of the operating system cancels it.
    pub(super) force: CancellationToken,
    /// The token that is cancelled when [`Running::serve`](super::Running::serve) is called. From then on, `serve`
    /// reacts to signals, because it must stop its server before the runtime.
    pub(super) is_served: CancellationToken,
}

impl Default for StopSignals {
    fn default() -> Self {
        let stop = CancellationToken::new();
        Self {
            stopping: stop.child_token(),
            began: Arc::default(),
            is_served: CancellationToken::new(),
            stop,
            force: CancellationToken::new(),
        }
    }
}

impl StopSignals {
    /// Resolves at `deadline`, or earlier if the stop is forced.
    async fn deadline(&self, deadline: Instant) {
        tokio::select! {
            () = sleep_until(deadline) => {}
            () = self.force.cancelled() => {}
        }
    }
}

/// The reason why a runtime stops.
#[derive(PartialEq, Eq)]
enum StopCause {
    /// The program has asked for the stop, or is ending.
    Requested,
    RelayFailed,
}

/// The parts of a started runtime. Dropping them ends their tasks.
pub(super) struct StartedParts<S: RuntimeStore> {
    /// The running consumers. `None` if a stop was requested while the consumers subscribed.
    pub(super) consumers: Option<ConsumerSet>,
    pub(super) background: JoinSet<()>,
    /// The tasks of the relays. Each task returns whether its relay has released the lease.
    pub(super) relays: JoinSet<bool>,
    /// Dropping this guard tells the relays to stop.
    pub(super) relay_stop: DropGuard,
    pub(super) registration: Registration<S>,
    pub(super) positions: PositionKeeper<S>,
    /// The consumers that have a position.
    pub(super) durable: Vec<ConsumerSpec>,
    pub(super) health: Health,
    pub(super) stop_timeout: Duration,
}

impl<S: RuntimeStore> StartedParts<S> {
    /// Cleans up after the consumers have failed to start. Stops the parts that already run, and deletes the runtime's
    /// row in `outbox_process`.
    pub(super) async fn undo_start(mut self) {
        self.health.mark_stopped();
        drop(self.relay_stop);
        self.background.shutdown().await;
        // A relay may wait for a database that does not answer. Dropping the relay after the time-out loses no event.
        let relays_done = async { while self.relays.join_next().await.is_some() {} };
        let _ = tokio::join!(
            timeout(UNDO_TIMEOUT, relays_done),
            self.registration.withdraw()
        );
    }

    /// Waits for a request to stop. A relay ends only on request, so its end is a failure: the runtime then stops, and
    /// does not run on without the relay.
    async fn wait_for_stop(&mut self, signals: &StopSignals) -> StopCause {
        tokio::select! {
            () = signals.stop.cancelled() => StopCause::Requested,
            Some(ended) = self.relays.join_next(), if !self.relays.is_empty() => {
                signals.stop.cancel();
                // A cancelled relay has not failed. Tokio cancels all tasks when the program ends.
                if ended.as_ref().is_err_and(JoinError::is_cancelled) {
                    return StopCause::Requested;
                }
                tracing::error!(panicked = ended.is_err(), "the relay ended unexpectedly; stopping the runtime");
                StopCause::RelayFailed
            }
        }
    }

    /// Waits for a request to stop, and then stops the consumers, the background tasks and the relays, in this order.
    pub(super) async fn run_until_stopped(
        mut self,
        signals: &StopSignals,
    ) -> Result<ShutdownReport, RuntimeError> {
        let cause = self.wait_for_stop(signals).await;
        self.health.mark_stopped();
        let began = *signals.began.get_or_init(Instant::now);
        let end = began + self.stop_timeout;
        let abandoned = match self.consumers {
            Some(consumers) => {
                let handlers_due = signals.deadline(began + self.stop_timeout * 4 / 5);
                consumers.stop(handlers_due, end).await
            }
            None => 0,
        };
        self.background.shutdown().await;
        // The relays stop after the consumers, so that they still publish the events of the last handlers.
        drop(self.relay_stop);
        let relays_done = async {
            let mut released = true;
            while let Some(ended) = self.relays.join_next().await {
                released &= ended.unwrap_or(false);
            }
            released
        };
        let mut relay_released = false;
        let last_steps = async {
            let releasing = async {
                relay_released = relays_done.await;
                // A relay can have claimed messages for a consumer that has stopped since.
                let _ = timeout(
                    BACKGROUND_TIMEOUT,
                    self.registration.bus.store().finish_background(),
                )
                .await;
            };
            let recording = self
                .durable
                .iter()
                .map(|spec| Box::pin(self.positions.record_last(&spec.name)));
            let recording = timeout(POSITION_TIMEOUT, join_all(recording));
            let _ = tokio::join!(
                releasing,
                recording,
                self.registration.mark_stopped(&self.health)
            );
        };
        tokio::select! {
            biased;
            () = last_steps => {}
            () = signals.deadline(end) => {}
        }
        if !relay_released {
            tracing::warn!(
                "the relay did not release its lease in time; the next relay takes over when the lease expires"
            );
        }
        tracing::info!(abandoned, relay_released, took = ?began.elapsed(), "the runtime has stopped");
        if cause == StopCause::RelayFailed {
            return Err(RuntimeError::Ended("the relay panicked".to_owned()));
        }
        Ok(ShutdownReport {
            abandoned,
            relay_released,
        })
    }
}
