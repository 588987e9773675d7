//! This step settles a message whose cancellation was requested.
//!
//! A request is only a mark. The inbox finds the mark before a call, and the runtime's poll finds it during a call. The
//! message is cancelled when its inbox row commits, because that row keeps each other attempt from committing.

use super::{in_flight::Attempt, running_consumer::RunningConsumer};
use crate::{store::RuntimeStore, telemetry::Chain};

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Records the message as cancelled, and acknowledges it. Returns `false` if the message has no mark, or if the
    /// database has failed. The caller must then redeliver the message.
    pub(super) async fn try_cancel(&self, attempt: &Attempt<'_>) -> bool {
        let consumer = &attempt.message.inbox;
        // The call can have been interrupted for another message, which has left its group since.
        let keys = [attempt.message.key];
        let marked = self.store.marked_for_cancellation(consumer, &keys).await;
        if marked.unwrap_or_default().is_empty() {
            return false;
        }
        let outcome = self.outcome_of_cancelled(attempt);
        let record = self
            .store
            .record_cancelled(consumer, attempt.message.key, outcome.as_ref());
        match Box::pin(record).await {
            Ok(true) => self.report_cancelled(attempt),
            Ok(false) => self.report_duplicate(attempt),
            Err(error) => {
                tracing::debug!(%consumer, error = %Chain(&error), "a cancellation could not be recorded");
                return false;
            }
        }
        if outcome.is_some() {
            self.bus.notify_relay();
        }
        self.ack_finished(attempt).await;
        true
    }
}
