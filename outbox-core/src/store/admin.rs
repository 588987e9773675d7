//! The store's queries for operators: the backlog, and held events.

use std::{
    future::Future,
    time::{Duration, SystemTime},
};

use serde::{Serialize, Serializer};
use uuid::Uuid;

use super::{
    attempts::OperatorRequest,
    audit::AuditEntry,
    expiry::ExpiryStore,
    held::{HeldChange, HeldFilter, HeldReason, HeldRow},
    message_key::MessageKey,
    processes::{Process, ProcessDescription, ProcessStore},
    replays::ReplayStore,
    schedules::ScheduleStore,
};
use crate::{
    broker::{ServerInfo, StreamPosition},
    error::StoreError,
    serde_time,
};

/// The events that wait in an outbox.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct Backlog {
    /// Rows in the outbox, counted up to [`Backlog::COUNT_LIMIT`].
    pub pending: u64,
    /// The age of the oldest event that should have been published by now, by the database's clock.
    #[serde(with = "serde_time")]
    pub oldest_age: Option<Duration>,
    /// The number of held events per reason, each counted up to the same limit.
    #[serde(serialize_with = "as_map")]
    pub held: Vec<(HeldReason, u64)>,
    /// The leader of the outbox, in any process.
    pub relay: Option<Leader>,
}

/// The relay that publishes the events of an outbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct Leader {
    /// Its host and process, such as `web-1, process 17`.
    pub process: String,
    /// Since when it is the leader.
    #[serde(with = "serde_time")]
    pub since: SystemTime,
    /// How many events it published in the last minute, as counted a few seconds ago.
    pub per_minute: u32,
}

impl Backlog {
    /// Counting stops at this number, so that it stays fast with a large backlog.
    pub const COUNT_LIMIT: u64 = 10_000;

    /// How many events are held for this reason.
    #[must_use]
    pub fn held(&self, reason: HeldReason) -> u64 {
        let held = self.held.iter().find(|(held, _)| *held == reason);
        held.map_or(0, |(_, count)| *count)
    }
}

fn as_map<S: Serializer>(held: &[(HeldReason, u64)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(held.iter().copied())
}

/// A message in the attempt log that has failed, and is neither handled nor dead.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct RetryingMessage {
    /// Its consumer.
    pub consumer: String,
    /// Its [key](MessageKey::id_in_source) in the attempt log.
    pub attempt_id: Uuid,
    /// Its id.
    pub message_id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// Counted failures.
    pub attempts: u32,
    /// Failures that do not count, because the handler waits for something.
    pub waits: u32,
    /// The last error.
    pub error: Option<String>,
    /// How long ago it first failed.
    pub failing_for: Duration,
    /// The time until its redelivery. `None` while an attempt runs.
    pub due_in: Option<Duration>,
}

/// Obstacles to the service's work in a database that responds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct DatabaseObstacles {
    /// The database refuses writes.
    pub read_only: bool,
    /// The longest wait for a lock, if it has lasted for some seconds.
    pub lock: Option<LockWait>,
}

/// A session of outbox that waits for a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct LockWait {
    /// Who has the lock, such as `session 17 (psql, user bob, idle in transaction)`.
    pub holder: String,
    /// The table of the lock, if it is known.
    pub table: Option<String>,
    /// Whether the lock can delay reads of outbox's tables.
    pub blocks_reads: bool,
    /// Whether the waiting session belongs to the application, and the lock is not on a table of outbox. A handler may be using that session.
    pub in_application: bool,
    /// How long the session has waited.
    pub waited: Duration,
}

/// The rows of a message in a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct MessageTrace {
    /// Its row in an outbox.
    pub waiting: Option<WaitingMessage>,
    /// Its held rows.
    pub held: Vec<HeldRow>,
    /// The consumers for which it waits in this database, and since when.
    pub queued: Vec<(String, SystemTime)>,
    /// The result of each consumer.
    pub consumers: Vec<ConsumerTrace>,
    /// The actions of operators that have changed or read it.
    pub changes: Vec<AuditEntry>,
}

/// The result of one consumer for a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct ConsumerTrace {
    /// The consumer.
    pub consumer: String,
    /// When it handled the message.
    pub handled_at: Option<SystemTime>,
}

/// A message in the outbox, or a held one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct WaitingMessage {
    /// Its id.
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// When it was written.
    pub since: SystemTime,
    /// Why it is held. `None` if it is in the outbox.
    pub held: Option<HeldReason>,
}

/// How many messages a consumer has handled within one minute.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "adapters build it")]
pub struct Throughput {
    /// The name of the consumer.
    pub consumer: String,
    /// How many whole minutes ago. 0 stands for the last sixty seconds.
    pub minutes_ago: u32,
    /// The number of messages.
    pub count: u64,
}

impl Throughput {
    /// One call reads at most so many messages, the latest ones.
    pub const LIMIT: u64 = 100_000;
}

/// Reads and changes what operators work with. All methods concern the store's service, and all of its targets.
///
/// # Errors
///
/// Each method returns an error if the database is unavailable or refuses a statement.
#[allow(clippy::missing_errors_doc, reason = "the trait describes them")]
pub trait AdminStore: ReplayStore + ProcessStore + ExpiryStore + ScheduleStore {
    /// As [`processes`](ProcessStore::processes), with the [status](Process::status) of this service's processes.
    fn processes_with_status(
        &self,
    ) -> impl Future<Output = Result<Vec<Process>, StoreError>> + Send;

    /// Replaces the description of an ended runtime.
    fn set_description(
        &self,
        process: Uuid,
        description: &ProcessDescription,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Records in the inbox that an operator has discarded a message, so that a copy of it has no effect.
    fn record_discarded(
        &self,
        consumer: &str,
        message: MessageKey,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Undoes [`record_discarded`](Self::record_discarded), and gives the message a tombstone again.
    fn record_restored(
        &self,
        consumer: &str,
        message: MessageKey,
        origin: &StreamPosition,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Deletes a consumer's inbox rows, attempt log, tombstones and entity versions. `false` if it has none. After an error,
    /// some rows can be deleted already.
    fn forget_consumer(
        &self,
        consumer: &str,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Counts the events that wait for a target.
    fn backlog(&self, target: &str) -> impl Future<Output = Result<Backlog, StoreError>> + Send;

    /// Looks for read-only mode and for long waits for locks. No lock delays this.
    fn obstacles(&self) -> impl Future<Output = Result<DatabaseObstacles, StoreError>> + Send;

    /// Says why a runtime cannot send its heartbeat, if this connection shows a reason: a connection limit is reached, or a
    /// write to the runtime's entry fails. Changes no value.
    fn explain_silence(
        &self,
        process: Uuid,
    ) -> impl Future<Output = Result<Option<String>, StoreError>> + Send;

    /// Describes the database server: its version, and what to correct.
    fn server(&self) -> impl Future<Output = Result<ServerInfo, StoreError>> + Send;

    /// The permissions on the tables that the user lacks. Each is a sentence.
    fn check_permissions(&self) -> impl Future<Output = Result<Vec<String>, StoreError>> + Send;

    /// Held rows that match: first those that block their keys, in the order of their numbers. Scheduled ones by due time.
    fn held(
        &self,
        filter: &HeldFilter,
    ) -> impl Future<Output = Result<Vec<HeldRow>, StoreError>> + Send;

    /// One held row with its payload.
    fn held_row(&self, id: i64)
    -> impl Future<Output = Result<Option<HeldRow>, StoreError>> + Send;

    /// The id and reason of the first held row that blocks this key, of any service.
    fn first_held(
        &self,
        target: &str,
        key: &str,
    ) -> impl Future<Output = Result<Option<(i64, HeldReason)>, StoreError>> + Send;

    /// Changes a held row. `false` if it is gone, or has another reason.
    fn change_held(
        &self,
        id: i64,
        change: &HeldChange,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Inserts an event as a dead row that does not block its key. The row gets a new id.
    fn insert_dead(&self, row: &HeldRow) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The messages that wait for a retry, of one consumer or of all. Those that have changed last come first.
    fn retrying(
        &self,
        consumer: Option<&str>,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<RetryingMessage>, StoreError>> + Send;

    /// Records a request for the next delivery of a message. `None` if the message is not in the attempt log. Otherwise
    /// returns the receipt of its last delivery, which it does not have while an attempt runs.
    fn request_delivery(
        &self,
        consumer: &str,
        attempt_id: Uuid,
        request: OperatorRequest,
    ) -> impl Future<Output = Result<Option<Option<String>>, StoreError>> + Send;

    /// Finds the rows of a message. Of a very large outbox, only a part is searched.
    fn trace(&self, id: Uuid) -> impl Future<Output = Result<MessageTrace, StoreError>> + Send;

    /// How long ago a consumer has handled its last message. `None` if none of the latest 100,000 messages in the inbox is
    /// the consumer's.
    fn last_handled(
        &self,
        consumer: &str,
    ) -> impl Future<Output = Result<Option<Duration>, StoreError>> + Send;

    /// How many messages each consumer has handled in each minute of the last hour. Minutes without any are left out.
    fn handled_by_minute(&self)
    -> impl Future<Output = Result<Vec<Throughput>, StoreError>> + Send;

    /// Messages with this ordering key that wait in an outbox or are held. Of a very large outbox, only a part is searched.
    fn waiting_with_key(
        &self,
        key: &str,
    ) -> impl Future<Output = Result<Vec<WaitingMessage>, StoreError>> + Send;
}
