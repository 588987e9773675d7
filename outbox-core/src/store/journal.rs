//! What operators have changed.

use std::{
    future::Future,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use uuid::Uuid;

use super::{Store, part::Part};
use crate::{admin::DeadLetterId, error::StoreError};

/// A change that an operator made.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct JournalEntry {
    /// Its number. Later entries have higher ones.
    pub id: i64,
    /// When, by the database's clock.
    pub at: SystemTime,
    /// Who.
    pub operator: String,
    /// What was done: `pause`, `resume`, `replay`, `discard` and so on.
    pub action: String,
    /// To what, such as `consumer shipping`.
    pub subject: String,
    /// Why.
    pub reason: String,
}

impl JournalEntry {
    pub(crate) fn is_pause(&self) -> bool {
        self.action == "pause"
    }
}

/// A dead letter that an operator has changed or opened.
#[derive(Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters read it")]
pub struct ChangedLetter {
    /// The dead letter.
    pub id: DeadLetterId,
    /// The message's id, if it could be read.
    pub message_id: Option<Uuid>,
    /// The [key](super::MessageKey::id_in_source) of the message in the attempt log.
    pub attempt_id: Option<Uuid>,
    /// The consumer that could not handle it. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// The body before an operator edited it. Empty after other changes.
    pub body: Bytes,
}

impl std::fmt::Debug for ChangedLetter {
    /// Does not show the body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangedLetter")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Keeps the journal of operators, and their pauses.
pub trait JournalStore: Store {
    /// Adds an entry to the journal, and returns its number.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn write_journal(
        &self,
        operator: &str,
        action: &str,
        subject: &str,
        reason: &str,
    ) -> impl Future<Output = Result<i64, StoreError>> + Send;

    /// Adds a dead letter to an entry of the journal. Returns `false` if the entry has it already.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn add_letter(
        &self,
        entry: i64,
        letter: &ChangedLetter,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Removes a dead letter from an entry, because it was not changed after all.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn remove_letter(
        &self,
        entry: i64,
        letter: DeadLetterId,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The body that a dead letter had before it was edited. `None` if the entry is no edit, or does not exist.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn original(
        &self,
        entry: i64,
    ) -> impl Future<Output = Result<Option<Bytes>, StoreError>> + Send;

    /// The entries of the journal below the number `before`, the latest first.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn journal(
        &self,
        before: i64,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<JournalEntry>, StoreError>> + Send;

    /// Pauses a consumer or a relay because of this entry of the journal. `None` resumes it.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    fn set_pause(
        &self,
        part: &Part,
        entry: Option<i64>,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The entries of the current pauses and of the running replays. Each runtime asks every few seconds.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    fn in_effect(&self) -> impl Future<Output = Result<Vec<JournalEntry>, StoreError>> + Send;

    /// Deletes up to `limit` entries that are older than `age`, except those of current pauses. Returns how many.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn prune_journal(
        &self,
        age: Duration,
        limit: u32,
    ) -> impl Future<Output = Result<u64, StoreError>> + Send;
}
