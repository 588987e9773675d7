//! For a schedule without overlap, a consumer runs one period at a time, and skips a period when it has received a
//! later one.
//!
//! A period is one event of a recurring schedule. Each event names its schedule, so the consumer can be in any service.
//!
//! Two existing tables hold the state. The time of the latest period is stored as the version of an entity. The
//! schedule's lock is an exclusive start (`start.rs`) in the attempt log, with the schedule's id in place of a
//! message's id.

use std::time::{Duration, SystemTime};

use futures_util::future::OptionFuture;
use uuid::Uuid;

use super::{
    in_flight::{Attempt, OpenStart},
    running_consumer::RunningConsumer,
};
use crate::{
    error::StoreError,
    message::wire,
    policy::Backoff,
    store::{AttemptStart, PoolKind, RuntimeStore, TxGuard},
};

/// The delay of a period that waits. During the first delay, later periods that wait in the broker can arrive, and
/// supersede this one. That delay must be shorter than the interval of any schedule, or each period would be superseded
/// before it runs.
const WAIT: Backoff = Backoff::exponential(Duration::from_millis(500), Duration::from_secs(8));

/// Returns the id of the message's schedule, if the periods of that schedule must not overlap.
pub(super) fn exclusive_schedule(attempt: &Attempt<'_>) -> Option<Uuid> {
    let envelope = &attempt.message.envelope;
    let name = envelope.attribute(wire::EXCLUSIVE_SCHEDULE)?;
    Some(wire::message_id(
        &envelope.source,
        &format!("schedule:{name}"),
    ))
}

/// The decision about one period of a schedule without overlap.
pub(super) enum PeriodAdmission {
    /// The period holds the schedule's lock, and can run.
    Run,
    /// A later period has arrived, so this period is skipped.
    Superseded,
    /// The period is delivered again after this delay.
    Wait(Duration),
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Decides whether a period runs now, and takes the schedule's lock if it does.
    pub(super) async fn admit_period(
        &self,
        attempt: &Attempt<'_>,
        schedule: Uuid,
    ) -> PeriodAdmission {
        let message = &attempt.message;
        // An operator can publish a period before its time. Its `occurred_at` is then in the future, and would
        // supersede all periods until then. So the time at which the broker has stored the event is the upper limit.
        let period = message.envelope.occurred_at.min(message.origin.stored_at);
        let is_latest = self
            .until_database_works(|| self.record_period(schedule, period))
            .await;
        if is_latest == Some(false) && !message.is_replayed() {
            return PeriodAdmission::Superseded;
        }
        // A first delivery always waits, so that the later periods of a backlog can arrive and supersede it.
        if !attempt.is_first()
            && let Some(lock) = self.lock_schedule(schedule).await
        {
            *attempt.in_flight.schedule_lock.lock().await = Some(lock);
            return PeriodAdmission::Run;
        }
        PeriodAdmission::Wait(WAIT.base(attempt.in_flight.deliveries()))
    }

    /// Takes the schedule's lock. Returns `None` if another period holds the lock, or if the runtime stops first.
    async fn lock_schedule(&self, schedule: Uuid) -> Option<OpenStart> {
        let start = AttemptStart {
            start: Uuid::now_v7(),
            first: true,
            isolated: false,
            exclusive_for: self.settings.ack_wait,
        };
        let lock = OpenStart::new(schedule, start, &self.exclusive_starts)?;
        let record = || {
            self.store
                .start_attempt(&self.settings.name, schedule, &start)
        };
        let is_recorded = self.until_database_works(record).await?;
        is_recorded.then_some(lock)
    }

    /// Records that a period has arrived. Returns whether it is the latest one.
    async fn record_period(&self, schedule: Uuid, period: SystemTime) -> Result<bool, StoreError> {
        let store = &self.store;
        let consumer = &self.settings.name;
        let entity = format!("schedule:{schedule}");
        let period = period
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let permit =
            OptionFuture::from(self.connections.as_ref().map(|share| share.acquire())).await;
        let tx = TxGuard::of(store, store.begin(PoolKind::Consumer).await?, permit);
        let latest = store.version(tx.get(), consumer, &entity).await?;
        if period > latest {
            store
                .set_version(tx.get(), consumer, &entity, latest, period)
                .await?;
        }
        tx.end(|tx| store.commit(tx)).await?;
        Ok(period >= latest)
    }
}
