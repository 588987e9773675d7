//! Stops a runtime: first the consumers, then the relays.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{RuntimeError, registration::Registration};
use crate::{Health, consumer::ConsumerSet, store::RuntimeStore};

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

/// The signals that a runtime gets from outside.
#[derive(Debug, Clone)]
pub(super) struct Signals {
    /// The program's server stops. `stop` follows, or implies it.
    pub(super) stopping: CancellationToken,
    /// The stop's time-out counts from this time.
    pub(super) began: Arc<OnceLock<Instant>>,
    /// Stop gracefully.
    pub(super) stop: CancellationToken,
    /// Wait for nothing any more.
    pub(super) hurry: CancellationToken,
    /// [`Running::serve`](super::Running::serve) has been called. It stops its server before the runtime.
    pub(super) is_served: CancellationToken,
}

impl Default for Signals {
    fn default() -> Self {
        let stop = CancellationToken::new();
        Self {
            stopping: stop.child_token(),
            began: Arc::default(),
            is_served: CancellationToken::new(),
            stop,
            hurry: CancellationToken::new(),
        }
    }
}

/// The parts of a started runtime. Dropping them ends their tasks.
pub(super) struct Started<S: RuntimeStore> {
    /// `None` if the runtime was told to stop while the consumers subscribed.
    pub(super) group: Option<ConsumerSet>,
    pub(super) background: JoinSet<()>,
    /// Each relay returns whether it has released its lease.
    pub(super) relays: JoinSet<bool>,
    pub(super) relay_stop: DropGuard,
    pub(super) registration: Registration<S>,
    pub(super) health: Health,
    pub(super) stop_timeout: Duration,
}

impl<S: RuntimeStore> Started<S> {
    pub(super) async fn run_until_stopped(
        mut self,
        signals: &Signals,
    ) -> Result<ShutdownReport, RuntimeError> {
        let relay_failed = tokio::select! {
            () = signals.stop.cancelled() => false,
            // The relay ends only when it is told to. If it panics, stop instead of running without it.
            Some(ended) = self.relays.join_next(), if !self.relays.is_empty() => {
                signals.stop.cancel();
                // Tokio cancels all tasks when the program ends.
                let failed = !ended.as_ref().is_err_and(JoinError::is_cancelled);
                if failed {
                    tracing::error!(panicked = ended.is_err(), "the relay ended unexpectedly; stopping the runtime");
                }
                failed
            }
        };
        self.health.running(false);
        let began = *signals.began.get_or_init(Instant::now);
        let within = |time: Duration| async move {
            tokio::select! {
                () = sleep_until(began + time) => {}
                () = signals.hurry.cancelled() => {}
            }
        };
        let abandoned = match self.group {
            Some(group) => {
                let end = began + self.stop_timeout;
                group.stop(within(self.stop_timeout * 4 / 5), end).await
            }
            None => 0,
        };
        self.background.shutdown().await;
        // Only now, so that what the last handlers published goes out as well.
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
            let releasing = async { relay_released = relays_done.await };
            tokio::join!(releasing, self.registration.mark_stopped());
        };
        tokio::select! {
            biased;
            () = last_steps => {}
            () = within(self.stop_timeout) => {}
        }
        if !relay_released {
            tracing::warn!(
                "the relay did not release its lease in time; the next relay takes over when the lease expires"
            );
        }
        tracing::info!(abandoned, relay_released, took = ?began.elapsed(), "the runtime has stopped");
        if relay_failed {
            return Err(RuntimeError::Ended("the relay panicked".to_owned()));
        }
        Ok(ShutdownReport {
            abandoned,
            relay_released,
        })
    }
}
