//! The audit log: what operators have changed, and with which result.

use std::{
    fmt,
    future::Future,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use serde::Serialize;
use uuid::Uuid;

use super::Store;
use crate::{component::Component, error::StoreError, serde_time};

/// An action of an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct AuditEntry {
    /// Its number. Later entries have higher ones.
    pub id: i64,
    /// When it began, by the database's clock.
    #[serde(with = "serde_time")]
    pub at: SystemTime,
    /// The operator's name.
    pub operator: String,
    /// The action's name, such as `pause` or `discard`. `open` means that the operator has read a payload.
    pub action: String,
    /// Its object, such as `consumer shipping`.
    pub subject: String,
    /// The operator's reason.
    pub reason: String,
    /// Whether the action has ended.
    pub state: AuditState,
    /// The result or the error, such as `2 dead letters discarded`. Empty until the action has ended.
    pub result: String,
}

impl AuditEntry {
    pub(crate) fn is_pause(&self) -> bool {
        self.action == "pause"
    }

    /// Such as `ann: a broken deploy`.
    pub(crate) fn operator_and_reason(&self) -> String {
        match self.reason.as_str() {
            "" => self.operator.clone(),
            reason => format!("{}: {reason}", self.operator),
        }
    }
}

/// Whether an action has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuditState {
    /// The action runs, or its process has ended before the action did.
    Started,
    /// The action has ended.
    Done,
    /// An error has ended the action. The result says how many messages were changed before.
    Failed,
}

/// The place of a message in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct AuditKey {
    /// The number of the entry.
    pub entry: i64,
    /// The message's position in the entry's plan, from 1.
    pub position: i64,
}

/// A message that an action concerns.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct AuditedMessage {
    /// Its place.
    pub key: AuditKey,
    /// The id that the operator has seen, such as `consumer:42`.
    pub reference: String,
    /// The message's id, if it could be read.
    pub message_id: Option<Uuid>,
    /// The [key](super::MessageKey::id_in_source) of the message in the attempt log.
    pub attempt_id: Option<Uuid>,
    /// Its consumer. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// Whether the action has changed it.
    pub state: ChangeState,
}

/// Whether an action has changed one of its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeState {
    /// Not yet, or it is not known.
    Planned,
    /// It was changed.
    Changed,
    /// It was gone, or in another state.
    Skipped,
}

/// The copy of a message that an action has replaced or deleted.
#[derive(Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct Backup {
    /// Why there is a copy.
    pub kind: BackupKind,
    /// Everything except the payload, as JSON.
    pub content: String,
    /// The payload.
    pub payload: Bytes,
}

impl fmt::Debug for Backup {
    /// Shows neither headers nor the payload: both can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup")
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

/// Why there is a [`Backup`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupKind {
    /// The payload was edited.
    Original,
    /// The message was discarded, and can be restored.
    Discarded,
}

/// A [`Backup`] of a discarded message, without its payload.
#[derive(Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
#[allow(missing_debug_implementations, reason = "the content has headers")]
pub struct DiscardedBackup {
    /// Its place.
    pub key: AuditKey,
    /// [`Backup::content`].
    pub content: String,
    /// The action that has discarded it. The time is that of this message.
    pub by: AuditEntry,
    /// How long ago that was, by the database's clock.
    pub age: Duration,
}

/// Keeps the audit log and the pauses. All methods concern the store's service.
///
/// # Errors
///
/// Each method returns an error if the database is unavailable or refuses a statement.
#[allow(clippy::missing_errors_doc, reason = "the trait describes them")]
pub trait AuditStore: Store {
    /// Adds an entry in the state [`Started`](AuditState::Started), and returns its number.
    fn start_entry(
        &self,
        operator: &str,
        action: &str,
        subject: &str,
        reason: &str,
    ) -> impl Future<Output = Result<i64, StoreError>> + Send;

    /// Records the result of an entry.
    fn finish_entry(
        &self,
        entry: i64,
        state: AuditState,
        result: &str,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The entries below the number `before`, the latest first.
    fn audit_log(
        &self,
        before: i64,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<AuditEntry>, StoreError>> + Send;

    /// Adds messages to their entries.
    fn add_messages(
        &self,
        messages: &[AuditedMessage],
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The messages of an entry after a position, in the order of their positions.
    fn messages_after(
        &self,
        after: AuditKey,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<AuditedMessage>, StoreError>> + Send;

    /// The id of the latest message that had this [reference](AuditedMessage::reference).
    fn audited_message(
        &self,
        reference: &str,
    ) -> impl Future<Output = Result<Option<Uuid>, StoreError>> + Send;

    /// Records whether a message was changed.
    fn set_change_state(
        &self,
        key: AuditKey,
        state: ChangeState,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Stores the copy of a message. `None` deletes it.
    fn set_backup(
        &self,
        key: AuditKey,
        backup: Option<&Backup>,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The copy of a message, if there is one.
    fn backup(
        &self,
        key: AuditKey,
    ) -> impl Future<Output = Result<Option<Backup>, StoreError>> + Send;

    /// The copies of discarded messages before a place, the latest first.
    fn discarded(
        &self,
        before: Option<AuditKey>,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<DiscardedBackup>, StoreError>> + Send;

    /// Deletes the payloads that a message had before its edits, for this consumer or for the outbox.
    fn erase_backups(
        &self,
        message_id: Uuid,
        consumer: Option<&str>,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Deletes the copies of messages that were discarded or edited longer ago than `age`.
    fn prune_backups(&self, age: Duration) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Pauses a consumer or a relay because of this entry. `None` resumes it.
    fn set_pause(
        &self,
        component: &Component,
        entry: Option<i64>,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The entries of the current pauses and of the running replays. Each runtime asks every few seconds.
    fn in_effect(&self) -> impl Future<Output = Result<Vec<AuditEntry>, StoreError>> + Send;

    /// Deletes up to `limit` entries that are older than `age`, except those of current pauses. Returns how many.
    fn prune_audit_log(
        &self,
        age: Duration,
        limit: u32,
    ) -> impl Future<Output = Result<u64, StoreError>> + Send;
}
