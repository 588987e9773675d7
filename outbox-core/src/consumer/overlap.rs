//! Schedules without overlap: a consumer runs one period at a time, and skips a period when it has received a later one.
//!
//! The event names its schedule, so this works in any service. The latest period is stored as the version of an entity. The lock is an
//! exclusive start in the attempt log.

use std::time::{Duration, SystemTime};

use futures_util::future::OptionFuture;
use uuid::Uuid;

use super::{
    in_flight::{Attempt, OpenStart},
    shared::Shared,
};
use crate::{
    error::StoreError,
    message::wire,
    policy::Backoff,
    store::{AttemptStart, PoolKind, RuntimeStore, TxGuard},
};

/// The first delay lets the later periods of a backlog arrive. It is shorter than any period, or each period would be skipped.
const WAIT: Backoff = Backoff::exponential(Duration::from_millis(500), Duration::from_secs(8));

/// The id of the message's schedule, if its periods must not overlap.
pub(super) fn exclusive_schedule(attempt: &Attempt<'_>) -> Option<Uuid> {
    let envelope = &attempt.message.envelope;
    let name = envelope.attribute(wire::EXCLUSIVE_SCHEDULE)?;
    Some(wire::message_id(
        &envelope.source,
        &format!("schedule:{name}"),
    ))
}

impl<S: RuntimeStore> Shared<S> {
    /// Takes the schedule's lock. Otherwise settles the message, and returns `false`.
    pub(super) async fn admit_period(&self, attempt: &Attempt<'_>, schedule: Uuid) -> bool {
        let (consumer, message, flight) = (&self.settings.name, &attempt.message, attempt.flight);
        // An operator can publish a period before its time.
        let period = message.envelope.occurred_at.min(message.origin.stored_at);
        let is_latest = self
            .until_database_works(|| self.record_period(schedule, period))
            .await;
        if is_latest == Some(false) && !message.replayed {
            tracing::info!(%consumer, message_id = %message.envelope.id, subject = message.envelope.subject, "a period is skipped, because a later one has arrived");
            self.retries().remove(attempt.log_id());
            self.clear_log(attempt.log_id(), None).await;
            self.ack(flight).await;
            return false;
        }
        let start = AttemptStart {
            start: Uuid::now_v7(),
            first: true,
            isolated: false,
            exclusive_for: self.settings.ack_wait,
        };
        if !attempt.is_first()
            && let Some(lock) = OpenStart::new(schedule, start, &self.exclusive)
            && self
                .until_database_works(|| self.store.start_attempt(consumer, schedule, &start))
                .await
                == Some(true)
        {
            *flight.schedule_lock.lock().await = Some(lock);
            return true;
        }
        self.nak(flight, WAIT.base(flight.deliveries())).await;
        false
    }

    /// Records that a period has arrived. Returns whether it is the latest one.
    async fn record_period(&self, schedule: Uuid, period: SystemTime) -> Result<bool, StoreError> {
        let (store, consumer, entity) = (
            &self.store,
            &self.settings.name,
            format!("schedule:{schedule}"),
        );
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
