//! This module defines the store's part of a runtime, which covers its registration, its schedules and its maintenance.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use uuid::Uuid;

use super::{
    Backlog, InboxStore, Loss, OutboxRecord, Process, ProcessDescription, ProcessStatus,
    QueueStore, RelayStore, StoredSchedule,
};
use crate::error::StoreError;

/// A store with all that a runtime needs.
///
/// Each change of a schedule takes the schedule as it was read. If another process has changed it since, nothing
/// happens, and the result is `false`.
///
/// # Errors
///
/// Each method returns an error if the database is unavailable or refuses a statement.
#[async_trait]
pub trait RuntimeStore: RelayStore + InboxStore + QueueStore {
    /// Records that a runtime of this service runs. Adds its entry if that is missing. The first problem of `status`
    /// replaces the last error.
    async fn heartbeat(
        &self,
        id: Uuid,
        description: &ProcessDescription,
        status: &ProcessStatus,
    ) -> Result<(), StoreError>;

    /// Records that a runtime has stopped.
    async fn mark_stopped(&self, id: Uuid) -> Result<(), StoreError>;

    /// Returns the runtimes of all services in the order of their starts, without their status.
    async fn processes(&self) -> Result<Vec<Process>, StoreError>;

    /// Deletes the entry of a runtime.
    async fn delete_process(&self, id: Uuid) -> Result<(), StoreError>;

    /// Returns the schedules of this service.
    async fn schedules(&self) -> Result<Vec<StoredSchedule>, StoreError>;

    /// Adds a schedule, unless one with this name exists. The new schedule has a spent period in the distant past, so
    /// the scheduler sets its first timer next.
    async fn add_schedule(&self, name: &str) -> Result<bool, StoreError>;

    /// Stores `definition` and `period`, and sets a timer for `period`, in one transaction. The timer of the earlier
    /// period stays.
    async fn set_period(
        &self,
        old: &StoredSchedule,
        definition: Uuid,
        period: SystemTime,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> Result<bool, StoreError>;

    /// Cancels the timer of the period, and stores in the same transaction whether the timer was still there to cancel.
    async fn withdraw_period(&self, old: &StoredSchedule) -> Result<bool, StoreError>;

    /// Deletes a schedule that has no timer.
    async fn delete_schedule(&self, old: &StoredSchedule) -> Result<bool, StoreError>;

    /// Returns the current time by the store's clock.
    async fn current_time(&self) -> Result<SystemTime, StoreError>;

    /// Returns the record of each consumer that has a checkpoint, with or without a loss.
    async fn losses(&self) -> Result<Vec<Loss>, StoreError>;

    /// Replaces the checkpoint `old` with that of `new`, and adds the loss of `new` if it has a reason. Returns `false`
    /// and changes nothing if another process has already replaced `old`, so that each loss is counted once.
    async fn save_checkpoint(&self, old: Option<&str>, new: &Loss) -> Result<bool, StoreError>;

    /// Returns the messages in a consumer's attempt log that the broker should redeliver, and whose last attempt ended
    /// at least `min_age` ago. The result omits messages in the consumer's queue, and messages with an inbox row or a
    /// dead letter.
    async fn broker_retries(
        &self,
        consumer: &str,
        min_age: Duration,
    ) -> Result<Vec<Uuid>, StoreError>;

    /// Counts the events that wait for a target.
    async fn backlog(&self, target: &str) -> Result<Backlog, StoreError>;

    /// Counts the dead letters of the service's consumers, up to [`Backlog::COUNT_LIMIT`].
    async fn dead_letter_count(&self) -> Result<u64, StoreError>;

    /// Returns the paused components, such as `consumer mails`, each with the operator and the reason.
    async fn pauses(&self) -> Result<BTreeMap<String, String>, StoreError>;

    /// Deletes the messages that the broker in the database has kept beyond their retention.
    async fn prune_messages(&self) -> Result<(), StoreError>;

    /// Deletes old entries of the audit log, and the discarded messages that can no longer be restored.
    async fn prune_history(&self) -> Result<(), StoreError>;
}
