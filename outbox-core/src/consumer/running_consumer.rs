//! A [`RunningConsumer`] is the state that the fetchers and all executor tasks of one consumer share. The executor's
//! steps are its methods, and `execute.rs` lists their files.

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
    in_flight::ExclusiveAttempts,
    isolation::IsolationLock,
    process_list::ProcessList,
    rate_limit::RateLimiter,
    settings::ConsumerSettings,
    status::{SharedConsumerStatus, retries::Retries},
    subscription_cache::SubscriptionCache,
    unhandled_state::UnhandledState,
};
use crate::{
    broker::Broker,
    bus::Bus,
    error::StoreError,
    handler::StateMap,
    middleware::DeliveryService,
    pauses::Pauses,
    store::{ConnectionShare, Store},
    telemetry::Chain,
};

/// How long each message gets a separate transaction after a shared transaction was slow or met a deadlock.
const SUSPENSION: Duration = Duration::from_secs(10);

/// One consumer in one runtime.
pub(super) struct RunningConsumer<S: Store> {
    pub(super) bus: Bus<S>,
    pub(super) store: S,
    pub(super) broker: Broker,
    pub(super) messaging_system: &'static str,
    pub(super) processes: ProcessList<S>,
    pub(super) subscriptions: SubscriptionCache,
    /// The id of the runtime in the table of processes.
    pub(super) process: Uuid,
    /// The time at which the runtime started its consumers.
    pub(super) started: std::time::Instant,
    pub(super) settings: ConsumerSettings,
    /// The consumer's stack, which each call clones. The mutex makes the stack `Sync`, which layers need not be.
    pub(super) service: Mutex<DeliveryService>,
    pub(super) state: StateMap,
    pub(super) connections: Option<ConnectionShare>,
    /// The permits to run a handler. New messages and replays share them, so both count towards the concurrency.
    pub(super) run_permits: Arc<Semaphore>,
    pub(super) exclusive_attempts: ExclusiveAttempts,
    pub(super) rate_limiter: Option<Arc<RateLimiter>>,
    pub(super) isolation: IsolationLock,
    pub(super) unhandled: UnhandledState,
    /// The time at which shared transactions were last suspended.
    pub(super) sharing_suspended_at: Mutex<Option<Instant>>,
    pub(super) database: DatabaseWatch,
    pub(super) pauses: Pauses,
    /// The name under which operators pause the consumer, as the audit log has it.
    pub(super) component: String,
    /// The token that is cancelled when the runtime stops. No further handler starts then.
    pub(super) stop: CancellationToken,
    /// The token that is cancelled when the grace period of a stop has passed. Running handlers are dropped then.
    pub(super) abandon: CancellationToken,
    pub(super) status: SharedConsumerStatus,
}

impl<S: Store> RunningConsumer<S> {
    pub(super) fn retries(&self) -> MutexGuard<'_, Retries> {
        self.status.retries()
    }

    /// Lets messages run alone for [`SUSPENSION`], if the consumer shares transactions. Batches are not affected.
    pub(super) fn suspend_sharing(&self) {
        *self.sharing_suspended_at.lock() = self.settings.shares_transactions.then(Instant::now);
    }

    pub(super) fn is_sharing_suspended(&self) -> bool {
        self.sharing_suspended_at
            .lock()
            .is_some_and(|at| at.elapsed() < SUSPENSION)
    }

    /// Returns whether the database is up, and no executor of this consumer is retrying a failed statement.
    pub(super) fn can_write(&self) -> bool {
        self.database.is_up() && self.status.get().store_error.is_none()
    }

    /// Returns whether the consumer must not fetch, because its database is down or an operator has paused it.
    pub(super) fn is_paused(&self) -> bool {
        let has_outage = self.needs_database() && !self.database.is_up();
        has_outage || self.pauses.of(&self.component).is_some()
    }

    const fn needs_database(&self) -> bool {
        self.settings.mode.is_durable()
    }

    pub(super) async fn until_paused(&self) {
        tokio::select! {
            () = self.database.until_down(), if self.needs_database() => {}
            () = self.pauses.until_paused(&self.component) => {}
        }
    }

    pub(super) async fn until_resumed(&self) {
        while self.is_paused() {
            if self.needs_database() {
                self.database.until_up().await;
            }
            self.pauses.until_resumed(&self.component).await;
        }
    }

    /// Repeats `statement` until it succeeds. Returns `None` if the runtime stops and abandons its handlers first.
    pub(super) async fn until_database_works<T, F>(&self, statement: impl Fn() -> F) -> Option<T>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let mut failures = 0;
        let mut report = self.status.store_error();
        loop {
            // The future is boxed, because it would otherwise enlarge each executor's future. Most messages need no
            // such statement.
            match Box::pin(statement()).await {
                Ok(value) => return Some(value),
                Err(error) => {
                    failures += 1;
                    report.set(Some(Chain(&error).to_string()));
                    tracing::debug!(
                        consumer = %self.settings.name, error = %Chain(&error), failures,
                        "a statement of the attempt log failed; trying again"
                    );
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
