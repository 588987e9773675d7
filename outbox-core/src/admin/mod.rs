//! Administration: waiting events, dead letters, and replay.

mod causes;
mod changes;
mod dead_letters;
mod deployment;
mod error;
mod id;
mod overview;
mod pause;
mod replays;
mod search;
mod trace;

pub use crate::store::part::Part;
pub use causes::DeadLetterCause;
pub use dead_letters::{DeadLetterDetail, DeadLetterFilter, DeadLetterSummary, DeadLetters};
pub use error::AdminError;
pub use id::{DeadLetterId, InvalidDeadLetterId};
pub use overview::{Overview, Problem};
pub use replays::{ReplayOptions, ReplayOutcome};
pub use search::KeyedMessage;
pub use trace::{Trace, TraceStep};

use std::time::Duration;

use crate::{
    broker::Broker,
    bus::Bus,
    error::StoreError,
    store::{AdminStore, Backlog, HeldFilter, HeldReason, HeldRow, OrderedStore},
};

impl<S: AdminStore + OrderedStore> Bus<S> {
    /// The dead letters: events that could not be published, and messages that could not be handled.
    #[must_use]
    pub fn dead_letters<B: Broker>(&self, broker: B) -> DeadLetters<S, B> {
        DeadLetters::new(self.clone(), broker)
    }
}

impl<S: AdminStore> Bus<S> {
    /// Counts the events that wait in the outbox of this bus.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn backlog(&self) -> Result<Backlog, StoreError> {
        self.store().backlog(self.target()).await
    }

    /// Changes when a delayed event is published: in `delay` from now. `id` is that of the [held](Self::held) row. Returns
    /// `false` if no delayed event has this id, or no longer.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn reschedule(&self, id: i64, delay: Duration) -> Result<bool, StoreError> {
        let changed = self
            .store()
            .reschedule(self.target(), id, Some(delay))
            .await;
        self.notify_relay();
        changed
    }

    /// Deletes a delayed event before it is published. Returns `false` if no delayed event has this id, or no longer.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn cancel(&self, id: i64) -> Result<bool, StoreError> {
        self.store().reschedule(self.target(), id, None).await
    }

    /// Lists held events with one of these reasons, ordered by id, starting after the id `after`. An empty `reasons`
    /// means all.
    ///
    /// It can return fewer than `limit` events, because it stops at 16 MiB of payloads. To get all, call it again with
    /// the last id, until the result is empty.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub async fn held(
        &self,
        reasons: &[HeldReason],
        after: i64,
        limit: u32,
    ) -> Result<Vec<HeldRow>, StoreError> {
        let filter = HeldFilter {
            reasons: reasons.to_vec(),
            after_id: Some(after),
            limit,
            max_bytes: dead_letters::LISTING_BYTES,
        };
        self.store().held(self.target(), &filter).await
    }
}
