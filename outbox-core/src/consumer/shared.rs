//! The state that all deliveries of one consumer share.

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    database_watch::DatabaseWatch,
    decide::AFTER_OUTAGE,
    in_flight::ExclusiveStarts,
    isolation::IsolationLock,
    rate_limit::RateLimiter,
    settings::Settings,
    status::{SharedConsumerStatus, retries::Retries},
    unhandled_state::Unhandled,
};
use crate::{
    broker::Broker,
    error::StoreError,
    handler::StateMap,
    middleware::DeliveryService,
    pauses::Pauses,
    store::{ConnectionShare, Store},
    telemetry::Chain,
};

/// How long messages run alone after a shared transaction was slow or met a deadlock.
const SUSPENSION: Duration = Duration::from_secs(10);

pub(super) struct Shared<S> {
    pub(super) store: S,
    pub(super) broker: Broker,
    pub(super) service_name: Arc<str>,
    /// The id of the runtime in the table of processes.
    pub(super) process: Uuid,
    /// When the runtime's consumers started.
    pub(super) started: std::time::Instant,
    pub(super) settings: Settings,
    /// The mutex is there because layers need not be `Sync`.
    pub(super) service: Mutex<DeliveryService>,
    pub(super) state: StateMap,
    pub(super) connections: Option<ConnectionShare>,
    /// Messages and replays share the consumer's concurrency.
    pub(super) run_permits: Arc<Semaphore>,
    pub(super) exclusive: ExclusiveStarts,
    pub(super) rate_limiter: Option<RateLimiter>,
    pub(super) isolation: IsolationLock,
    pub(super) unhandled: Unhandled,
    /// When shared transactions were last suspended.
    pub(super) suspended_at: Mutex<Option<Instant>>,
    pub(super) database: DatabaseWatch,
    pub(super) pauses: Pauses,
    /// The consumer's name in the audit log.
    pub(super) part: String,
    /// Cancelled when no further handler must start.
    pub(super) stop: CancellationToken,
    /// Cancelled when handlers are to be abandoned: the grace period of a stop has passed.
    pub(super) abandon: CancellationToken,
    pub(super) status: SharedConsumerStatus,
}

impl<S: Store> Shared<S> {
    pub(super) fn retries(&self) -> MutexGuard<'_, Retries> {
        self.status.retries()
    }

    pub(super) fn suspend_sharing(&self) {
        *self.suspended_at.lock() = self.settings.shares_transactions.then(Instant::now);
    }

    pub(super) fn is_sharing_suspended(&self) -> bool {
        self.suspended_at
            .lock()
            .is_some_and(|at| at.elapsed() < SUSPENSION)
    }

    pub(super) fn can_write(&self) -> bool {
        self.database.is_up() && self.status.get().store_error.is_none()
    }

    /// Whether it must not pull: the database is unavailable, or an operator has paused the consumer.
    pub(super) fn is_paused(&self) -> bool {
        self.needs_database() && !self.database.is_up() || self.pauses.of(&self.part).is_some()
    }

    const fn needs_database(&self) -> bool {
        !self.settings.every_instance
    }

    pub(super) async fn until_paused(&self) {
        tokio::select! {
            () = self.database.until_down(), if self.needs_database() => {}
            () = self.pauses.until_paused(&self.part) => {}
        }
    }

    pub(super) async fn until_resumed(&self) {
        while self.is_paused() {
            if self.needs_database() {
                self.database.until_up().await;
            }
            self.pauses.until_resumed(&self.part).await;
        }
    }

    /// Repeats `statement` until it succeeds. `None` if the runtime stops and abandons handlers.
    pub(super) async fn until_database_works<T, F>(&self, statement: impl Fn() -> F) -> Option<T>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let (mut failures, mut report) = (0, self.status.store_error());
        loop {
            // Boxed, because most deliveries need no such statement.
            match Box::pin(statement()).await {
                Ok(value) => return Some(value),
                Err(error) => {
                    failures += 1;
                    report.set(Some(Chain(&error).to_string()));
                    tracing::debug!(consumer = %self.settings.name, error = %Chain(&error), failures, "a statement of the attempt log failed; trying again");
                    if let Err(error) = Box::pin(self.store.ping()).await {
                        self.database.mark_down(Chain(&error));
                    }
                    tokio::select! {
                        () = sleep(AFTER_OUTAGE.delay(failures).min(Duration::from_secs(2))) => {}
                        () = self.abandon.cancelled() => return None,
                    }
                }
            }
        }
    }
}
