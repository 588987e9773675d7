//! What operators ask of a store: how much waits, and what is held.

use std::{
    future::Future,
    time::{Duration, SystemTime},
};

use uuid::Uuid;

use super::{
    held::{HeldFilter, HeldReason, HeldRow},
    journal::JournalEntry,
    message_key::MessageKey,
    processes::ProcessStore,
    replays::ReplayStore,
};
use crate::{broker::ServerInfo, error::StoreError};

/// The events that wait in an outbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct Backlog {
    /// Rows in the outbox, counted up to [`Backlog::COUNT_LIMIT`].
    pub waiting: u64,
    /// The age of the oldest event that should have been published by now, by the database's clock.
    pub oldest_age: Option<Duration>,
    /// The number of held events per reason, each counted up to the same limit.
    pub held: Vec<(HeldReason, u64)>,
    /// The relay that is active for the outbox, in any process.
    pub relay: Option<ActiveRelay>,
}

/// The relay that publishes the events of an outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct ActiveRelay {
    /// Its host and process, such as `web-1, process 17`.
    pub process: String,
    /// Since when it is active.
    pub since: SystemTime,
    /// How many events it published in the last minute, as counted a few seconds ago.
    pub per_minute: u32,
}

impl Backlog {
    /// Counting stops at this number, so that it stays fast with a large backlog.
    pub const COUNT_LIMIT: u64 = 10_000;
}

/// What a store knows of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct MessageTrace {
    /// Since when it waits in the outbox.
    pub waiting_since: Option<SystemTime>,
    /// Its held rows.
    pub held: Vec<HeldRow>,
    /// The consumers for which it waits in this database, and since when.
    pub queued: Vec<(String, SystemTime)>,
    /// What each consumer did with it.
    pub consumers: Vec<ConsumerTrace>,
    /// What operators did with its dead letters.
    pub changes: Vec<JournalEntry>,
}

/// What a consumer did with a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct ConsumerTrace {
    /// The consumer.
    pub consumer: String,
    /// When it handled the message.
    pub handled_at: Option<SystemTime>,
    /// Failed attempts since the message was last replayed.
    pub attempts: u32,
    /// When the last of them failed.
    pub failed_at: Option<SystemTime>,
    /// Its error.
    pub last_error: Option<String>,
}

/// A message in the outbox, or a held one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct WaitingMessage {
    /// Its id.
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// When it was written.
    pub since: SystemTime,
    /// Why it is held. `None` if it is in the outbox.
    pub held: Option<HeldReason>,
}

/// How many messages a consumer has handled within one minute.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "adapters build it")]
pub struct Handled {
    /// The name of the consumer.
    pub consumer: String,
    /// How many whole minutes ago. 0 stands for the last sixty seconds.
    pub minutes_ago: u32,
    /// The number of messages.
    pub count: u64,
}

impl Handled {
    /// Only so many messages are counted, the latest ones.
    pub const LIMIT: u64 = 100_000;
}

/// Shows the events that wait and those that are held, and replays or discards dead ones.
pub trait AdminStore: ReplayStore + ProcessStore {
    /// Records in the inbox that an operator has discarded a message, so that a copy of it has no effect.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    fn record_discarded(
        &self,
        consumer: &str,
        message: MessageKey,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Deletes a consumer's inbox rows, attempt log, tombstones and entity versions. `false` if it has none.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses a statement. Some rows can be deleted already.
    fn forget_consumer(
        &self,
        consumer: &str,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// What waits.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn backlog(&self, target: &str) -> impl Future<Output = Result<Backlog, StoreError>> + Send;

    /// Describes the database server: its version, and what to correct.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn server(&self) -> impl Future<Output = Result<ServerInfo, StoreError>> + Send;

    /// Rights on the tables that the user lacks. Each is a sentence.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn missing_rights(&self) -> impl Future<Output = Result<Vec<String>, StoreError>> + Send;

    /// Held rows that match, in the order of their numbers (scheduled ones by due time).
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn held(
        &self,
        target: &str,
        filter: &HeldFilter,
    ) -> impl Future<Output = Result<Vec<HeldRow>, StoreError>> + Send;

    /// One held row with its payload.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn held_row(
        &self,
        target: &str,
        id: i64,
    ) -> impl Future<Output = Result<Option<HeldRow>, StoreError>> + Send;

    /// What is known of a message. Of a very large outbox, only a part is searched. `attempt_ids` are the possible keys of the
    /// message in the attempt log.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn trace(
        &self,
        target: &str,
        id: Uuid,
        attempt_ids: &[Uuid],
    ) -> impl Future<Output = Result<MessageTrace, StoreError>> + Send;

    /// How long ago a consumer has handled its last message. `None` if none of the latest 100,000 messages in the inbox is
    /// the consumer's.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn last_handled(
        &self,
        consumer: &str,
    ) -> impl Future<Output = Result<Option<Duration>, StoreError>> + Send;

    /// How many messages each consumer has handled in each minute of the last hour. Minutes without any are left out.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn handled_by_minute(&self) -> impl Future<Output = Result<Vec<Handled>, StoreError>> + Send;

    /// Messages with this ordering key that wait in the outbox or are held. Of a very large outbox, only a part is searched.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn waiting_with_key(
        &self,
        target: &str,
        key: &str,
    ) -> impl Future<Output = Result<Vec<WaitingMessage>, StoreError>> + Send;

    /// Makes a dead row due again with no attempts spent; `false` if it is not dead (any more).
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn replay_dead(
        &self,
        target: &str,
        id: i64,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Replaces the payload of a dead row; `false` if it is not dead (any more).
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn edit_dead(
        &self,
        target: &str,
        id: i64,
        payload: &[u8],
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Makes a scheduled row due after `delay`, or deletes it without one; `false` if it is not scheduled (any more).
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn reschedule(
        &self,
        target: &str,
        id: i64,
        delay: Option<Duration>,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Lets later rows of its key pass a dead row, which stays; `false` if none wait for it.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn release_dead(
        &self,
        target: &str,
        id: i64,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Deletes a dead row; `false` if it is not dead (any more).
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn discard_dead(
        &self,
        target: &str,
        id: i64,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;
}
