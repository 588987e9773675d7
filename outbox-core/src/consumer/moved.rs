//! This module decides about the messages of a subject whose move is not finished.
//!
//! The old and the new consumer both get each message, and share an inbox. In a build without the handler, a consumer keeps
//! its copy until the inbox has the message. So each of the two consumers is complete, and a rollback needs no step.

use std::time::Duration;

use super::{in_flight::Attempt, running_consumer::RunningConsumer, settlement::Settlement};
use crate::{
    periods::Periods,
    policy::Backoff,
    store::{Recorded, RuntimeStore},
};

/// The delay until a copy looks for its inbox row again.
const LOOK_AGAIN: Backoff =
    Backoff::exponential(Duration::from_millis(200), Duration::from_secs(10));
/// The age up to which the record of the subjects is used for a message without a handler.
const RECENT: Duration = Duration::from_secs(1);

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Returns the settlement of a message without a handler, if a partner has its subject.
    pub(super) async fn settle_copy(&self, attempt: &Attempt<'_>) -> Option<Settlement> {
        let name = &self.settings.name;
        let envelope = &attempt.message.envelope;
        let read = || self.subscriptions.get(&self.store, RECENT);
        let Some(recorded) = self.until_database_works(read).await else {
            return Some(Settlement::REDELIVER_NOW);
        };
        if !recorded.is_shared(name, &envelope.subject) {
            return None;
        }
        let entry = recorded.entry(name, &envelope.subject)?;
        if entry.is_removed {
            return Some(Settlement::Finished);
        }
        let keys = [attempt.message.key];
        let look_up = || self.store.look_up(&entry.inbox, &keys);
        if self
            .until_database_works(look_up)
            .await
            .is_some_and(|found| found == [Recorded::Duplicate])
        {
            return Some(Settlement::Finished);
        }
        let delay = self
            .unhandled
            .paced(LOOK_AGAIN.delay(attempt.in_flight.deliveries()));
        // A process with the handler relies on the order of the key, and may not know of the move.
        Some(match self.has_live_handler(attempt).await {
            Some(false) if self.settings.has_inbox() => Settlement::WaitAside(delay),
            Some(false) => Settlement::Finished,
            Some(true) | None => Settlement::Redeliver(delay),
        })
    }

    /// Returns the settlement of a message that has a handler, and must not run because of an unfinished move: its dead
    /// letter has come with the handler, or an earlier message of its key has waited aside.
    pub(super) async fn settle_shared(&self, attempt: &Attempt<'_>) -> Option<Settlement> {
        let read = || {
            self.subscriptions
                .get(&self.store, Periods::current().consumer_watch)
        };
        let Some(recorded) = self.until_database_works(read).await else {
            return Some(Settlement::REDELIVER_NOW);
        };
        let name = &self.settings.name;
        if !recorded.shared_subjects(name).is_empty() || recorded.has_copies_aside(name) {
            match attempt.in_flight.delivered.handle.restore_order().await {
                Ok(true) => {}
                Ok(false) => return Some(Settlement::REDELIVER_NOW),
                Err(_) => return Some(Settlement::blocked(attempt.in_flight)),
            }
        }
        // Other consumers learn of the letter from their inbox.
        if self.settings.has_inbox() || !recorded.is_shared(name, &attempt.message.envelope.subject)
        {
            return None;
        }
        self.settle_dead(attempt).await
    }
}
