//! This module defines the store's part of a runtime, which covers its registration, its schedules and its maintenance.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use uuid::Uuid;

use super::{
    Backlog, Copies, DatabaseServer, InboxStore, Installation, KnownOrigins, Loss, Move, OpenSagas,
    OutboxRecord, Process, ProcessDescription, ProcessStatus, QueueStore, RelayStore, SagaRows,
    ServiceRecord, ServiceRecords, StoredSchedule,
};
use crate::{
    broker::{Broker, ConsumerSpec, InheritedSubject},
    error::{BoxError, StoreError},
    problem::Problem,
};

/// What each runtime polls for.
#[derive(Debug, Clone, Default)]
pub struct OperatorState {
    /// The paused components, such as `consumer mails`, each with the operator and the reason.
    pub pauses: BTreeMap<String, String>,
    /// Whether the service has a cancellation or a checkpoint. Without one, the runtime needs no statement for them.
    pub has_jobs: bool,
}

/// A store with all that a runtime needs.
///
/// The methods that change a schedule take `old`, the schedule's row as the caller has read it. If another process has
/// changed the row since, the method changes nothing and returns `false`.
///
/// # Errors
///
/// Each method returns an error if the database is unavailable or refuses a statement.
#[async_trait]
pub trait RuntimeStore: RelayStore + InboxStore + QueueStore {
    /// Records that a runtime of this service is alive, in the runtime's row of `outbox_process`. Adds the row if it is
    /// missing. If `status` has problems, the first one becomes the row's `last_error`.
    async fn heartbeat(
        &self,
        id: Uuid,
        description: &ProcessDescription,
        status: &ProcessStatus,
    ) -> Result<(), StoreError>;

    /// Records that a runtime has stopped, with its last status.
    async fn mark_stopped(&self, id: Uuid, status: &ProcessStatus) -> Result<(), StoreError>;

    /// Returns the runtimes of all services in the order of their starts, without their status.
    async fn processes(&self) -> Result<Vec<Process>, StoreError>;

    /// Deletes the entry of a runtime.
    async fn delete_process(&self, id: Uuid) -> Result<(), StoreError>;

    /// Returns the records of all services. Only that of this service has its subjects.
    async fn service_records(&self) -> Result<ServiceRecords, StoreError>;

    /// Replaces the record of this service by `new`. The same transaction copies the unhandled messages for `moves`. Returns
    /// `false` and changes nothing if the records are no longer `old`.
    async fn replace_record(
        &self,
        old: &ServiceRecords,
        new: &ServiceRecord,
        moves: &[Move],
    ) -> Result<bool, StoreError>;

    /// Identifies this set of tables.
    async fn installation(&self) -> Result<Installation, StoreError>;

    /// Commits a random value, which shows other processes whether they have this database.
    async fn add_probe(&self, value: Uuid) -> Result<(), StoreError>;

    /// Returns whether a process has added this value, and not yet removed it.
    async fn has_probe(&self, value: Uuid) -> Result<bool, StoreError>;

    /// Removes a value, and returns whether the database had it.
    async fn remove_probe(&self, value: Uuid) -> Result<bool, StoreError>;

    /// Returns the schedules of this service.
    async fn schedules(&self) -> Result<Vec<StoredSchedule>, StoreError>;

    /// Adds the row of a schedule. Returns `false` and changes nothing if the service has a schedule with this name.
    ///
    /// The new row has no timer. Its period lies in the distant past and is `Spent`, so the scheduler's next step sets
    /// the first timer.
    async fn add_schedule(&self, name: &str) -> Result<bool, StoreError>;

    /// Saves `definition`, `period` and the salt of `old` in the schedule's row, and sets a timer that publishes `record` at the time
    /// `period`, in one transaction. The timer of the earlier period is not cancelled.
    ///
    /// Returns `false` and changes nothing if the row no longer equals `old`.
    async fn set_period(
        &self,
        old: &StoredSchedule,
        definition: Uuid,
        period: SystemTime,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> Result<bool, StoreError>;

    /// Cancels the timer of the schedule's stored period. The same transaction sets the period's state: `Withdrawn` if
    /// the timer was cancelled in time, and `Spent` if the timer no longer existed.
    ///
    /// Returns `true` in both cases. Returns `false` and changes nothing if the schedule's row no longer equals `old`,
    /// because another process has changed it.
    async fn withdraw_period(&self, old: &StoredSchedule) -> Result<bool, StoreError>;

    /// Deletes the row of a schedule that has no timer. Returns `false` and changes nothing if the row no longer equals
    /// `old`.
    async fn delete_schedule(&self, old: &StoredSchedule) -> Result<bool, StoreError>;

    /// Returns the current time by the store's clock.
    async fn current_time(&self) -> Result<SystemTime, StoreError>;

    /// Returns the service's rows of `outbox_loss`. Each row has the last observation of a consumer's broker, called
    /// the baseline. A row also describes a loss of messages, if one was found.
    async fn losses(&self) -> Result<Vec<Loss>, StoreError>;

    /// Returns one consumer's row of `outbox_loss`.
    async fn loss(&self, consumer: &str) -> Result<Option<Loss>, StoreError>;

    /// Replaces `old`, the saved observation of a consumer's broker, with `new.checkpoint`. If `new.reason` is set,
    /// also adds that loss of messages to the consumer's row. Returns `false` and changes nothing if another process
    /// has already replaced `old`, so that each loss is counted once.
    async fn save_checkpoint(&self, old: Option<&str>, new: &Loss) -> Result<bool, StoreError>;

    /// Identifies the server that answers now.
    async fn database_server(&self) -> Result<DatabaseServer, StoreError>;

    /// Replaces the baseline of `old` by that of `new`, and ends a rewind that was due. The same transaction appends `copies` to the
    /// consumer's queue. If `new` has a server, also records that, and forgets that the consumer was paused.
    ///
    /// Returns `false` and changes nothing if the row has changed since `old`, or if the database is no longer `on` that server.
    async fn save_position(
        &self,
        old: Option<&Loss>,
        new: &Loss,
        on: &DatabaseServer,
        copies: Option<Copies<'_>>,
    ) -> Result<bool, StoreError>;

    /// Returns the origins of the messages that a consumer has in its queue or as dead letters, from the sequence `first` on.
    async fn known_origins(&self, consumer: &str, first: u64) -> Result<KnownOrigins, StoreError>;

    /// Returns the subjects that have come to a consumer from another one.
    async fn inherited_subjects(&self, consumer: &str)
    -> Result<Vec<InheritedSubject>, StoreError>;

    /// Records that the consumer must return to its position, unless the row has changed since `old`.
    async fn request_rewind(&self, consumer: &str, old: Option<&Loss>) -> Result<(), StoreError>;

    /// Pauses a consumer that would repeat too much work for its `lost` messages, unless that was done before. Returns whether an
    /// operator has resumed the consumer since.
    async fn confirm_repeat(&self, consumer: &str, lost: u64) -> Result<bool, StoreError>;

    /// Returns the service's [notices](RelayStore::add_notice) of the last hour.
    fn notices(&self) -> Vec<Problem>;

    /// Returns the messages in a consumer's attempt log that the broker should redeliver, and whose last attempt ended
    /// at least `min_age` ago. The result omits messages in the consumer's queue, and messages with an inbox row or a
    /// dead letter.
    async fn broker_retries(
        &self,
        consumer: &str,
        min_age: Duration,
    ) -> Result<Vec<Uuid>, StoreError>;

    /// Waits for the tasks that the store has begun in the background, such as the return of a claimed message.
    async fn finish_background(&self);

    /// Counts the events that wait for a target.
    async fn backlog(&self, target: &str) -> Result<Backlog, StoreError>;

    /// Counts the dead letters of the service's consumers, up to [`Backlog::COUNT_LIMIT`].
    async fn dead_letter_count(&self) -> Result<u64, StoreError>;

    /// Returns the pauses, and whether the service has cancellations or checkpoints.
    async fn operator_state(&self) -> Result<OperatorState, StoreError>;

    /// Ends the delays of the retries whose cancellation was requested recently, so that `consumers` cancel them now.
    async fn redeliver_cancelled(
        &self,
        broker: &Broker,
        consumers: &[ConsumerSpec],
    ) -> Result<(), BoxError>;

    /// Deletes the checkpoints of finished messages. Also deletes the cancellations that are older than `age`, and older than
    /// each message that waits for a consumer of the service.
    async fn prune_jobs(&self, broker: &Broker, age: Duration) -> Result<(), BoxError>;

    /// Deletes the messages that the broker in the database has kept beyond their retention.
    async fn prune_messages(&self) -> Result<(), StoreError>;

    /// Counts the open sagas of the service, by name. A name without open sagas is left out.
    async fn open_sagas(&self) -> Result<Vec<OpenSagas>, StoreError>;

    /// Replays the dead letters of the sagas in `rows` whose state could not be read, if this build can read the state.
    /// Returns the number of replayed dead letters.
    async fn replay_readable(&self, rows: &SagaRows) -> Result<u64, StoreError>;

    /// Deletes the finished sagas, steps and requests among `rows` whose status is older than `age`.
    async fn prune_sagas(&self, rows: &SagaRows, age: Duration) -> Result<(), StoreError>;

    /// Deletes old entries of the audit log, and the discarded messages that can no longer be restored.
    async fn prune_history(&self) -> Result<(), StoreError>;
}
