//! The inbox: a store's record of handled messages.

use std::{
    future::Future,
    time::{Duration, SystemTime},
};

use uuid::Uuid;

use super::{
    attempts::AttemptStore,
    inbox_writer::InboxWriter,
    message_key::{MessageKey, Recorded},
    ordering::OrderedStore,
    processes::ProcessStore,
    shared_transaction::SharedTransactionStore,
    tombstones::TombstoneStore,
};
use crate::error::StoreError;

/// How far pruning has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters change it")]
pub struct Pruned {
    /// How many rows were deleted.
    pub rows: u64,
    /// The last step has left no row that is old enough.
    pub complete: bool,
    /// The last inbox row that was looked at: its time, message id and consumer.
    pub inbox: Option<(SystemTime, Uuid, String)>,
    /// The same for the attempts.
    pub attempts: Option<(SystemTime, Uuid, String)>,
}

/// How the call of a handler has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "store adapters match it")]
pub enum CallFailure {
    /// The handler returned a database error. Some databases end the transaction at such an error.
    Database,
    /// The handler's future was dropped. A statement can still be running.
    Cancelled,
    /// Any other error, or a panic.
    Other,
}

/// Records handled messages in the transactions of their handlers.
///
/// Methods without a transaction run on connections outside the handlers' pool, so that hung
/// handlers cannot starve them.
pub trait InboxStore:
    AttemptStore + SharedTransactionStore + TombstoneStore + OrderedStore + ProcessStore
{
    /// Records that a consumer handles `messages`, inside `tx`. Returns for each whether it is new. If a message is in
    /// `messages` twice, the second is [`Duplicate`](Recorded::Duplicate).
    ///
    /// A concurrent transaction that has recorded the same id and not ended is waited for. The rows can stay
    /// [`Unfinished`](Recorded::Unfinished) until [`commit_recorded`](Self::commit_recorded) gets the same `writer`.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; `Busy` if the wait ended in a deadlock, a time-out or a serialisation failure.
    fn record(
        &self,
        tx: &Self::Tx,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> impl Future<Output = Result<Vec<Recorded>, StoreError>> + Send;

    /// Begins a guarded transaction on the handlers' connections and [records](Self::record) in it that
    /// a consumer handles `messages`. Stores can do both in fewer round trips than one after
    /// the other takes.
    ///
    /// Only [`commit_recorded`](Self::commit_recorded) completes the transaction. A handler's own COMMIT must fail, or
    /// leave the rows [`Unfinished`](Recorded::Unfinished).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future never leaves a pooled connection inside a transaction.
    ///
    /// # Errors
    ///
    /// As [`begin`](super::Store::begin) and [`record`](Self::record).
    fn begin_recorded(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> impl Future<Output = Result<(Self::Tx, Vec<Recorded>), StoreError>> + Send;

    /// Commits a transaction that was begun with `writer`.
    ///
    /// # Errors
    ///
    /// As [`commit`](super::Store::commit).
    fn commit_recorded(
        &self,
        tx: Self::Tx,
        writer: &InboxWriter,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Rolls back after a handler's call has failed. Returns whether the handler had ended the transaction, so that its
    /// later statements have committed one by one.
    ///
    /// # Errors
    ///
    /// As [`rollback`](super::Store::rollback).
    fn abort(
        &self,
        tx: Self::Tx,
        writer: &InboxWriter,
        failure: CallFailure,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Whether `error`, from a checkpoint or a commit, shows that the handler's last statements have committed one by one.
    fn is_autocommit(&self, error: &StoreError) -> bool;

    /// Whether a test rolls back this successful call of a handler, as a crash before the commit would.
    #[cfg(feature = "failpoints")]
    #[doc(hidden)]
    fn loses_success(&self, consumer: &str, messages: &[MessageKey]) -> bool {
        let _ = (consumer, messages);
        false
    }

    /// Records handled messages outside a transaction, if all are new. After `false`, some of them may be recorded, and
    /// the caller uses [`begin_recorded`](Self::begin_recorded).
    fn try_record(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> impl Future<Output = bool> + Send;

    /// The maximum number of connections for handlers.
    fn handler_connections(&self) -> usize;

    /// Whether only one transaction can write at a time.
    fn has_single_writer(&self) -> bool;

    /// A sentence for the health report if the database can hide rows from this process, or would refuse connections that
    /// the process can need.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    fn check_settings(&self) -> impl Future<Output = Result<Option<String>, StoreError>> + Send;

    /// Looks each of `messages` up in the inbox, outside the handler's transaction. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn look_up(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> impl Future<Output = Result<Vec<Recorded>, StoreError>> + Send;

    /// Deletes inbox rows and attempts of `consumers` that are older than `age`, in steps. A step looks at up to
    /// `limit` rows of each table, the oldest first, and begins where the last one has ended. Rows of other consumers
    /// stay, since their services may need them for longer. So do inbox rows with a tombstone.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn prune(
        &self,
        consumers: &[String],
        age: Duration,
        limit: u32,
        pruned: &mut Pruned,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// How long ago `consumer` handled the oldest and the latest message of which there are rows; failed attempts count
    /// as well. `None` if there are no rows.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn handled(
        &self,
        consumer: &str,
    ) -> impl Future<Output = Result<Option<(Duration, Duration)>, StoreError>> + Send;
}
