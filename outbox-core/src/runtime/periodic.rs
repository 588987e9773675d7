//! Runs the periodic jobs of a runtime.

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
pub(super) type Run<'a> = BoxFuture<'a, Result<(), BoxError>>;

/// The jobs end with the tasks of this set. Each has a separate task, so a slow job delays no other.
pub(super) struct Periodic<'a> {
    pub(super) tasks: &'a mut JoinSet<()>,
    pub(super) health: Health,
}

impl Periodic<'_> {
    /// Calls `run` now, and then once per `period`. A failed run is repeated within seconds. Two runs of a job never overlap.
    ///
    /// Only the store's time-out limits a statement. A run that was cancelled here would leave its statement in the
    /// database, and the next run would take another connection.
    pub(super) fn add<T: Send + 'static>(
        &mut self,
        name: &'static str,
        period: Duration,
        mut state: T,
        run: fn(&mut T) -> Run<'_>,
    ) {
        let health = self.health.clone();
        self.tasks.spawn(async move {
            let (mut ticks, mut log) = (interval(period), OutageLog::new(name));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let error = run(&mut state).await.err();
                health.set_error(name, error.as_deref().map(|it| Chain(it).to_string()));
                let Some(error) = error else {
                    log.worked("runtime");
                    continue;
                };
                ticks.reset_after(period.min(Periods::current().recovery));
                // The relay and the consumers warn of outages.
                if is_outage(&error) {
                    crate::telemetry::operation_failed(name);
                    tracing::debug!(error = %Chain(error.as_ref()), "{name} failed; trying again");
                } else {
                    log.failed("runtime", error.as_ref());
                }
            }
        });
    }
}

pub(super) fn is_outage(error: &BoxError) -> bool {
    error.is::<Elapsed>()
        || find::<StoreError>(error.as_ref())
            .is_some_and(|it| it.kind() == StoreErrorKind::Unavailable)
        || find::<BrokerError>(error.as_ref())
            .is_some_and(|it| it.kind() == BrokerErrorKind::Unavailable)
}
