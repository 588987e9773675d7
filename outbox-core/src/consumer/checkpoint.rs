//! After the call of a job with a checkpoint, this step deletes the checkpoint, or finds out whether the job has advanced.

use super::{decide::Progress, running_consumer::RunningConsumer};
use crate::{handler::UsedCheckpoint, store::RuntimeStore, telemetry::Chain};

impl<S: RuntimeStore> RunningConsumer<S> {
    pub(super) async fn delete_checkpoint(&self, checkpoint: &UsedCheckpoint) {
        if let Err(error) = self.store.delete_checkpoint(&checkpoint.claim).await {
            tracing::debug!(consumer = %self.settings.name, error = %Chain(&error), "a checkpoint stays until it is pruned");
        }
    }

    /// Returns whether a failed attempt has committed another checkpoint than it has found. Only the database knows that,
    /// because the handler commits its chunks without outbox.
    pub(super) async fn progress_since(&self, checkpoint: &UsedCheckpoint) -> Progress {
        let read = || self.store.read_checkpoint(&checkpoint.claim);
        let committed = self.until_database_works(read).await.flatten();
        if committed.is_some() && committed != checkpoint.first_value {
            return Progress::Advanced;
        }
        Progress::Unchanged
    }
}
