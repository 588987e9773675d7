//! This module decides about a message that its consumer reads again after a return to its position.
//!
//! The broker has forgotten the message's deliveries and its delay. So the database must say what has become of it.

use super::{in_flight::Attempt, running_consumer::RunningConsumer, settlement::Settlement};
use crate::store::{Recorded, RuntimeStore};

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Returns the settlement of a message that was handled, is dead, or still waits for its retry.
    pub(super) async fn settle_reread(&self, attempt: &Attempt<'_>) -> Option<Settlement> {
        if self.settings.has_inbox() {
            let keys = [attempt.message.key];
            let recorded = self.store.look_up(&attempt.message.inbox, &keys).await;
            if recorded.is_ok_and(|recorded| recorded == [Recorded::Duplicate]) {
                return Some(Settlement::Finished);
            }
        }
        if let Some(settlement) = self.settle_dead(attempt).await {
            return Some(settlement);
        }
        let read = || {
            self.store
                .retry_delay(&self.settings.name, attempt.log_id())
        };
        match self.until_database_works(read).await {
            Some(delay) => delay.map(Settlement::Retry),
            None => Some(Settlement::REDELIVER_NOW),
        }
    }
}
