//! The executor's steps for a job with a checkpoint.
//!
//! The handler commits its chunks without outbox, so only the database knows whether a save has committed. A job has
//! *advanced* if it has committed a higher number than ever before.

use std::{future::pending, time::Duration};

use tokio::time::sleep;

use super::{
    admit::ReadyCall, decide::Progress, in_flight::Attempt, running_consumer::RunningConsumer,
};
use crate::{
    handler::{Ending, JobControl, UsedCheckpoint},
    policy::Backoff,
    store::{AttemptLog, CheckpointClaim, Interruption, RuntimeStore},
    telemetry::Chain,
};

/// The pauses between two looks for the commit of a job's last chunk. The commit usually follows the save at once.
const COMMIT_POLL: Backoff =
    Backoff::exponential(Duration::from_millis(2), Duration::from_millis(200));

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Runs beside a call, and keeps a long job from delaying other work. A job that advances is no longer isolated. A job
    /// ends with its next chunk if the runtime stops, or if an isolated message waits for it.
    pub(super) async fn watch_job(&self, job: &JobControl, ready: &mut ReadyCall<'_>) -> ! {
        job.checkpoint_changed.notified().await;
        Box::pin(async {
            while let Some(used) = job.used_checkpoint() {
                if used.has_advanced {
                    ready.end_isolation();
                }
                if let Ending::AtCommit { saves, .. } = used.ending {
                    self.until_committed(&used.claim, saves).await;
                    job.interrupt(Interruption::Stopped);
                    break;
                }
                let can_delay_isolation = used.ending == Ending::No && !ready.is_isolated();
                tokio::select! {
                    () = job.checkpoint_changed.notified() => {}
                    () = self.isolation.until_blocking(), if can_delay_isolation => job.end_at_next_save(),
                }
            }
        })
        .await;
        pending().await
    }

    async fn until_committed(&self, claim: &CheckpointClaim, saves: u64) {
        for polls in 1.. {
            let counts = self.store.checkpoint_counts(&claim.consumer, claim.message);
            if counts.await.is_ok_and(|counts| counts.saves >= saves) {
                return;
            }
            sleep(COMMIT_POLL.delay(polls)).await;
        }
    }

    pub(super) async fn delete_checkpoint(&self, checkpoint: &UsedCheckpoint) {
        if let Err(error) = self.store.delete_checkpoint(&checkpoint.claim).await {
            tracing::debug!(consumer = %self.settings.name, error = %Chain(&error), "a checkpoint stays until it is pruned");
        }
    }

    /// Finds out whether a failed call has advanced its job, and updates `attempt`.
    pub(super) async fn record_progress(
        &self,
        attempt: &mut Attempt<'_>,
        checkpoint: &UsedCheckpoint,
    ) {
        let read = || {
            self.store
                .checkpoint_counts(&checkpoint.claim.consumer, checkpoint.claim.message)
        };
        let Some(number) = self
            .until_database_works(read)
            .await
            .and_then(|counts| counts.number)
        else {
            return;
        };
        if Some(number) > checkpoint.first_number {
            attempt.progress = Progress::Advanced;
        }
        if let Some(log) = self.forgive(attempt, number).await {
            attempt.log = log;
        }
    }

    /// Returns `log` without the crashes and failures from before the job has last advanced. A killed process has not
    /// recorded its progress. Returns `None` if the runtime stops first.
    pub(super) async fn forgive_crashes(
        &self,
        attempt: &Attempt<'_>,
        log: AttemptLog,
    ) -> Option<AttemptLog> {
        let read = || {
            self.store
                .checkpoint_counts(&attempt.message.inbox, attempt.message.key)
        };
        match self.until_database_works(read).await?.number {
            Some(number) => self.forgive(attempt, number).await,
            None => Some(log),
        }
    }

    async fn forgive(&self, attempt: &Attempt<'_>, number: i64) -> Option<AttemptLog> {
        let consumer = &self.settings.name;
        let forgive = || async {
            self.store
                .forgive_attempts(consumer, attempt.log_id(), number)
                .await?;
            self.store.attempt_log(consumer, attempt.log_id()).await
        };
        self.until_database_works(forgive).await
    }
}
