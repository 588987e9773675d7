//! This module defines what the consumers need from a store: the inbox, the attempt log, and the versions of entities.

use std::any::TypeId;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use uuid::Uuid;

use super::{
    Announcement, AttemptEnd, AttemptLog, CheckpointClaim, CheckpointCounts, Interruption,
    OpenAttempt, RetryNote, SavedCheckpoint, Store,
    inbox_writer::InboxWriter,
    message_key::{MessageKey, Recorded},
    versions::{KindVersion, VersionRow, VersionTarget},
};
use crate::error::StoreError;

/// The progress of [`InboxStore::prune`] over its steps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneProgress {
    /// The number of rows that were deleted.
    pub rows: u64,
    /// The last step has reached the end of the rows that are old enough.
    pub complete: bool,
    /// The last row of the inbox that a step has read. The next step continues after this row.
    pub inbox: Option<PruneCursor>,
    /// The last row of the attempt log that a step has read. The next step continues after this row.
    pub attempts: Option<PruneCursor>,
}

/// The position at which pruning continues in a table. Pruning reads the oldest rows first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PruneCursor {
    /// The time at which the row was written.
    pub written_at: SystemTime,
    /// The id of the row's message.
    pub message_id: Uuid,
    /// The name of the row's consumer, as the table stores it.
    pub consumer: String,
}

/// The ages of a consumer's oldest and latest row, in the inbox and the attempt log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandledAges {
    /// The time since the oldest row was written.
    pub oldest: Duration,
    /// The time since the latest row was written.
    pub latest: Duration,
}

/// How the call of a handler has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallFailure {
    /// The handler returned a database error. Some databases end the transaction at such an error.
    Database,
    /// The handler's future was dropped. A statement can still be running.
    Cancelled,
    /// The handler returned an error that is not from the database, or panicked.
    Other,
}

/// What the rollback after a failed call has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Aborted {
    /// What had ended the transaction, if the handler's later statements can have committed one by one.
    pub early_end: Option<EarlyEnd>,
    /// The handler's last statement was still waiting for a lock.
    pub waited_for_lock: bool,
}

/// What has ended a handler's transaction before the handler returned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EarlyEnd {
    /// A statement of the handler, such as `COMMIT`.
    #[default]
    Statement,
    /// The driver, as [`NESTED_BEGIN`](Self::NESTED_BEGIN) describes.
    NestedBegin,
}

impl EarlyEnd {
    /// The message for a transaction that sqlx has rolled back unasked.
    pub const NESTED_BEGIN: &str = "the `begin` of a nested transaction was cancelled or has failed, and sqlx has then \
        rolled back the whole transaction, so a later statement can have committed alone: \
        begin the nested transaction outside the time-out or the `select!`, and return its error";
}

/// A [`Store`] that also records handled messages, in the transactions of their handlers.
///
/// `SeaOrm` is the only implementation. Name this trait only as a bound: its methods are internal.
// Methods without a transaction run on connections outside the handlers' pool, so that they still get a connection
// while hung handlers occupy that pool. In the methods of the attempt log, `id` is `MessageKey::id_in_source`.
#[async_trait]
pub trait InboxStore: Store {
    /// Checks that the store can begin a transaction that it [lends](Store::lend) as the type `wanted`.
    ///
    /// # Errors
    ///
    /// The text names the types that a handler can take.
    #[doc(hidden)]
    fn check_lendable(&self, wanted: TypeId) -> Result<(), String>;

    /// Returns a plain INSERT of the inbox rows of `messages`, which [`look_up`](Self::look_up) has found to be new. The
    /// statement fails with a duplicate key if one of the messages has been recorded since.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the inbox cannot be read.
    #[doc(hidden)]
    async fn record_statement(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<super::SqlStatement, StoreError>;

    /// Inserts the inbox rows of `messages` in `tx`, and returns for each message whether it is new. If a message is in
    /// `messages` twice, the second is a [`Duplicate`](Recorded::Duplicate).
    ///
    /// If an open transaction has recorded the same id, this method waits for that transaction. The rows can stay
    /// [`Unfinished`](Recorded::Unfinished) until [`commit_recorded`](Self::commit_recorded) gets the same `writer`.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; `Busy` if the wait ended in a deadlock, a time-out or a serialisation failure.
    #[doc(hidden)]
    async fn record(
        &self,
        tx: &Self::Tx,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<Vec<Recorded>, StoreError>;

    /// Begins a guarded transaction (see `Store::begin`) on the handlers' connections, and [records](Self::record)
    /// `messages` in it. The two steps are one method, so that a store can save round trips.
    ///
    /// Only [`commit_recorded`](Self::commit_recorded) completes the transaction. If a handler runs COMMIT itself, the
    /// store must either make that COMMIT fail, or leave the rows [`Unfinished`](Recorded::Unfinished).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future never leaves a pooled connection inside a transaction.
    ///
    /// # Errors
    ///
    /// As [`begin`](super::Store::begin) and [`record`](Self::record).
    #[doc(hidden)]
    async fn begin_recorded(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<(Self::Tx, Vec<Recorded>), StoreError>;

    /// Commits a transaction that was begun with `writer`.
    ///
    /// # Errors
    ///
    /// As [`commit`](super::Store::commit).
    #[doc(hidden)]
    async fn commit_recorded(&self, tx: Self::Tx, writer: &InboxWriter) -> Result<(), StoreError>;

    /// Rolls back after a handler's call has failed.
    ///
    /// # Errors
    ///
    /// As [`rollback`](super::Store::rollback).
    #[doc(hidden)]
    async fn abort(
        &self,
        tx: Self::Tx,
        writer: &InboxWriter,
        failure: CallFailure,
    ) -> Result<Aborted, StoreError>;

    /// Returns whether a handler's error shows that the database answers, but cannot do the work. Examples are a lock
    /// time-out, a full disk, and a lack of free connections.
    #[doc(hidden)]
    fn is_partial_outage(&self, error: &(dyn std::error::Error + 'static)) -> bool;

    /// Returns the cause if an `error` of `renew_guard` or `commit_recorded` shows that the handler's transaction has
    /// ended, so that its last statements have committed one by one.
    #[doc(hidden)]
    fn shows_ended_transaction(&self, error: &StoreError) -> Option<EarlyEnd>;

    /// Returns whether `state` is the type of a pool of connections.
    #[doc(hidden)]
    fn is_pool(state: TypeId) -> bool;

    /// Tries to insert the inbox rows of handled messages without a transaction, for a handler that has begun none.
    /// Returns `true` if all messages were new and are recorded. After `false`, some messages may be recorded, and the
    /// caller uses [`begin_recorded`](Self::begin_recorded).
    #[doc(hidden)]
    async fn try_record(&self, writer: &InboxWriter, messages: &[MessageKey]) -> bool;

    /// The maximum number of connections for handlers.
    #[doc(hidden)]
    fn handler_connections(&self) -> usize;

    /// Returns whether the database lets only one transaction write at a time, as SQLite does.
    #[doc(hidden)]
    fn has_single_writer(&self) -> bool;

    /// Returns a warning for the health report if the database can hide rows from this process, or would refuse
    /// connections that the process can need.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    #[doc(hidden)]
    async fn check_settings(&self) -> Result<Option<String>, StoreError>;

    /// Returns whether the message has a dead letter that was announced. `tx` is the handler's transaction, if one is
    /// open.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn is_announced(
        &self,
        tx: Option<&Self::Tx>,
        consumer: &str,
        message: MessageKey,
    ) -> Result<bool, StoreError>;

    /// Looks each of `messages` up in the inbox, outside the handler's transaction. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn look_up(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> Result<Vec<Recorded>, StoreError>;

    /// Records that newer messages have replaced `messages`, so that their copies count as duplicates.
    ///
    /// If the inbox has a row for one of the ids, some of `messages` can stay unrecorded. Copies of those messages run.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn record_replaced(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> Result<(), StoreError>;

    /// Returns those of `messages` whose cancellation was requested for `consumer`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn marked_for_cancellation(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> Result<Vec<MessageKey>, StoreError>;

    /// Writes the inbox row of a cancelled message, deletes its checkpoint, and publishes the `outcome` of a request, all in
    /// one transaction. Returns `false`, and changes nothing, if the inbox already has the message.
    ///
    /// This waits for a transaction that has written the inbox row or the checkpoint.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. Repeating the call is harmless.
    #[doc(hidden)]
    async fn record_cancelled(
        &self,
        consumer: &str,
        message: MessageKey,
        outcome: Option<&Announcement>,
    ) -> Result<bool, StoreError>;

    /// Takes the message's checkpoint away from earlier attempts, and returns its committed value. The inner error says
    /// why this attempt must not continue.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn claim_checkpoint(
        &self,
        claim: &CheckpointClaim,
    ) -> Result<Result<SavedCheckpoint, Interruption>, StoreError>;

    /// Replaces a claimed checkpoint in the user's transaction, and returns the number of saves including this one. With the
    /// inner error, that transaction is rolled back.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn write_checkpoint(
        &self,
        tx: Self::Writer<'_>,
        claim: &CheckpointClaim,
        number: i64,
        value: &[u8],
    ) -> Result<Result<u64, Interruption>, StoreError>;

    /// Reads how far the job of `message` has come.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn checkpoint_counts(
        &self,
        consumer: &str,
        message: MessageKey,
    ) -> Result<CheckpointCounts, StoreError>;

    /// Removes the failures, waits and crashes from the log of the message `id`, whose job has committed a checkpoint with
    /// `number`. Changes nothing if the log was already reset for such a number.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. Repeating the call is harmless.
    #[doc(hidden)]
    async fn forgive_attempts(
        &self,
        consumer: &str,
        id: Uuid,
        number: i64,
    ) -> Result<(), StoreError>;

    /// Deletes the checkpoint of a handled message.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn delete_checkpoint(&self, claim: &CheckpointClaim) -> Result<(), StoreError>;

    /// Runs one step of deleting the inbox rows and attempts of `consumers` that are older than `age`. A step reads up
    /// to `limit` rows of each table, the oldest first, and continues from `pruned`.
    ///
    /// The rows of other consumers stay, because their services may need them for longer. The inbox rows of dead
    /// letters stay, too.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn prune(
        &self,
        consumers: &[String],
        age: Duration,
        limit: u32,
        pruned: &mut PruneProgress,
    ) -> Result<(), StoreError>;

    /// Returns the ages of the oldest and the latest row that `consumer` has in the inbox and the attempt log. Returns
    /// `None` if the consumer has no rows.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn handled(&self, consumer: &str) -> Result<Option<HandledAges>, StoreError>;

    /// Begins a guarded transaction on the handlers' connections, in which the handlers of several messages run one
    /// after another. [Records](super::InboxStore::record) the first of `messages`, or all of them. Returns one result
    /// per recorded message.
    ///
    /// A store can record all messages at once only if it prevents a handler's COMMIT. Otherwise that COMMIT would save
    /// the inbox rows of messages that were not handled.
    ///
    /// # Errors
    ///
    /// As [`begin`](Store::begin) and [`record`](super::InboxStore::record).
    #[doc(hidden)]
    async fn begin_shared(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<(Self::Tx, Vec<Recorded>), StoreError>;

    /// Runs after a handler, in a transaction that several messages share. Checks that the transaction is still open
    /// and has no error. Then marks the inbox rows of `writer` as finished, and inserts the inbox row of the `next`
    /// message, if there is one.
    ///
    /// `lock_wait` limits how long the later statements of `tx` wait for a lock, if the database can do that.
    ///
    /// # Errors
    ///
    /// `TransactionLost` if the check fails. Otherwise as [`record`](super::InboxStore::record).
    #[doc(hidden)]
    async fn renew_guard(
        &self,
        tx: &Self::Tx,
        writer: &InboxWriter,
        next: Option<MessageKey>,
        lock_wait: Option<Duration>,
    ) -> Result<Option<Recorded>, StoreError>;

    /// Deletes the inbox rows that `writer` has written for `skipped`, whose handlers have not run.
    ///
    /// # Errors
    ///
    /// As [`renew_guard`](Self::renew_guard).
    #[doc(hidden)]
    async fn unrecord(
        &self,
        tx: &Self::Tx,
        writer: &InboxWriter,
        skipped: &[MessageKey],
    ) -> Result<(), StoreError>;

    /// Reads the earlier attempts at a message. All counts are zero if the log does not have the message.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn attempt_log(&self, consumer: &str, id: Uuid) -> Result<AttemptLog, StoreError>;

    /// Gives the failures and waits of the message `id` to the message `heir`, unless the log has `heir`. Open attempts
    /// and an operator's request are not passed on.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. Repeating the call is harmless.
    #[doc(hidden)]
    async fn copy_attempt_log(
        &self,
        consumer: &str,
        id: Uuid,
        heir: Uuid,
    ) -> Result<(), StoreError>;

    /// Records that the handler is about to run: adds one to `open_attempts`, and also to `isolated_attempts` if
    /// `attempt.isolated` is set. Returns `false` and records nothing while the `exclusive_for` of another attempt at
    /// the message lasts.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. Repeating the call is harmless.
    #[doc(hidden)]
    async fn open_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        attempt: &OpenAttempt,
    ) -> Result<bool, StoreError>;

    /// Extends the open attempt of a handler that still runs. The log refuses other attempts at the message for
    /// `attempt.exclusive_for` from now.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn renew_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        attempt: &OpenAttempt,
    ) -> Result<(), StoreError>;

    /// Makes the log of `consumer` refuse other attempts at the message for `attempt.exclusive_for`, and counts no attempt. Returns
    /// `false` while another attempt has that lock.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. Repeating the call renews the lock.
    #[doc(hidden)]
    async fn lock_attempts(
        &self,
        consumer: &str,
        id: Uuid,
        attempt: &OpenAttempt,
    ) -> Result<bool, StoreError>;

    /// Releases the lock that the attempt `own` has taken with [`lock_attempts`](Self::lock_attempts).
    ///
    /// # Errors
    ///
    /// [`StoreError`]. Repeating the call is harmless.
    #[doc(hidden)]
    async fn unlock_attempts(&self, consumer: &str, id: Uuid, own: Uuid) -> Result<(), StoreError>;

    /// Records the end of an attempt, and returns the message's log with this end.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. Repeating the call is harmless.
    #[doc(hidden)]
    async fn finish_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        end: &AttemptEnd,
    ) -> Result<AttemptLog, StoreError>;

    /// Records when a message is retried. Changes nothing if the log does not have the message.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    #[doc(hidden)]
    async fn note_retry(
        &self,
        consumer: &str,
        id: Uuid,
        note: &RetryNote,
    ) -> Result<(), StoreError>;

    /// Notes in the inbox row of a handled message how often it had failed, and its last error.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn note_failures(
        &self,
        inbox: &str,
        message: MessageKey,
        attempts: u32,
        error: &str,
    ) -> Result<(), StoreError>;

    /// Removes a message from the attempt log, after a success, a duplicate or a dead letter, or before a replay. `own`
    /// is the id of the caller's attempt. The message stays in the log while the `exclusive_for` of another attempt
    /// lasts, because that attempt's handler may still run.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn clear(&self, consumer: &str, id: Uuid, own: Option<Uuid>) -> Result<(), StoreError>;

    /// Returns those of the consumer's rows of versions that have one of `names`. Until `tx` ends, no other transaction
    /// can change them. A missing row cannot be locked, so `set_version` detects a conflict instead.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; `Busy` if the wait for another transaction ended in a deadlock or a time-out.
    #[doc(hidden)]
    async fn versions(
        &self,
        tx: Self::Writer<'_>,
        consumer: &str,
        names: [&str; 2],
    ) -> Result<Vec<VersionRow>, StoreError>;

    /// Records inside `tx` that `consumer` has applied a version of an entity.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; `Busy` if the row is new, and another transaction has inserted it meanwhile.
    #[doc(hidden)]
    async fn set_version(
        &self,
        tx: Self::Writer<'_>,
        consumer: &str,
        target: &VersionTarget,
        applied: &KindVersion,
        tenant: Option<Uuid>,
    ) -> Result<(), StoreError>;
}
