//! This module runs the periodic jobs of a runtime, and reports their failures.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, error::Elapsed, interval},
};

use crate::{
    Health,
    broker::{BrokerError, BrokerErrorKind},
    error::{BoxError, StoreError, StoreErrorKind, find},
    periods::Periods,
    telemetry::{Chain, OutageLog},
};

/// One run of a job.
pub(super) type JobRun<'a> = BoxFuture<'a, Result<(), BoxError>>;

/// Spawns periodic jobs into a set of tasks, so the jobs end with that set. Each job has a separate task, so a slow job
/// delays no other job.
pub(super) struct PeriodicJobs<'a> {
    pub(super) tasks: &'a mut JoinSet<()>,
    pub(super) health: Health,
}

impl PeriodicJobs<'_> {
    /// Calls `run` now, and then once per `period`. A failed run is repeated within seconds. Two runs of a job never
    /// overlap.
    ///
    /// This function sets no time-out for a run. Cancelling a run would leave its statement running in the database,
    /// and the next run would take another connection. The store's time-out limits each statement.
    pub(super) fn add<T: Send + 'static>(
        &mut self,
        name: &'static str,
        period: Duration,
        mut state: T,
        run: fn(&mut T) -> JobRun<'_>,
    ) {
        let health = self.health.clone();
        let mut ticks = interval(period);
        self.tasks.spawn(async move {
            let mut log = OutageLog::new(name, health.metrics());
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let error = run(&mut state).await.err();
                health.set_error(name, error.as_deref().map(|cause| Chain(cause).to_string()));
                let Some(error) = error else {
                    log.worked("runtime");
                    continue;
                };
                ticks.reset_after(period.min(Periods::current().recovery));
                // The relay and the consumers already warn of an outage, so a job does not repeat the warning.
                if is_outage(&error) {
                    health.metrics().operation_failed(name);
                    tracing::debug!(error = %Chain(error.as_ref()), "{name} failed; trying again");
                } else {
                    log.failed("runtime", error.as_ref());
                }
            }
        });
    }
}

/// Returns whether the error is a time-out, or says that the database or the broker is unavailable.
pub(super) fn is_outage(error: &BoxError) -> bool {
    error.is::<Elapsed>()
        || find::<StoreError>(error.as_ref())
            .is_some_and(|cause| cause.kind() == StoreErrorKind::Unavailable)
        || find::<BrokerError>(error.as_ref())
            .is_some_and(|cause| cause.kind() == BrokerErrorKind::Unavailable)
}
