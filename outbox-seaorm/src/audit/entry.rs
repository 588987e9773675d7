//! Defines the entries of the audit log, which say what operators have changed, and with which result.

use std::time::SystemTime;

use outbox_core::serde_time;
use serde::Serialize;
use uuid::Uuid;

/// An action of an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AuditEntry {
    /// The entry's number. Later entries have higher numbers.
    pub id: i64,
    /// The time at which the action began, by the database's clock.
    #[serde(with = "serde_time")]
    pub at: SystemTime,
    /// The operator's name.
    pub operator: String,
    /// The action's name, such as `pause` or `discard`. `open` means that the operator has read a payload.
    pub action: String,
    /// The object of the action, such as `consumer shipping`.
    pub subject: String,
    /// The operator's reason.
    pub reason: String,
    /// The state of the action.
    pub state: AuditState,
    /// The result or the error, such as `2 dead letters discarded`. Empty until the action has ended.
    pub result: String,
}

impl AuditEntry {
    /// Returns the operator with the reason, such as `ann: a broken deploy`.
    pub(crate) fn operator_and_reason(&self) -> String {
        match self.reason.as_str() {
            "" => self.operator.clone(),
            reason => format!("{}: {reason}", self.operator),
        }
    }
}

/// The state of an action in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum AuditState {
    /// The action runs, or its process has ended before the action did.
    Started,
    /// The action has ended.
    Done,
    /// An error has ended the action. The result says how many messages were changed before.
    Failed,
}

/// The key of a row of `outbox_audit_message`, which records an action's result for one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct AuditKey {
    /// The number of the entry.
    pub(crate) entry: i64,
    /// The message's position in the entry's plan, from 1.
    pub(crate) position: i64,
}

/// A message that an action concerns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuditedMessage {
    /// The action's entry, and the message's position in the action's plan.
    pub(crate) key: AuditKey,
    /// The id that the operator has seen, such as `consumer:42`.
    pub(crate) reference: String,
    /// The message's id, if it could be read.
    pub(crate) message_id: Option<Uuid>,
    /// The key of the message in the attempt log.
    pub(crate) attempt_id: Option<Uuid>,
    /// The message's consumer. `None` for an event of the outbox.
    pub(crate) consumer: Option<String>,
    /// The action's result for this message.
    pub(crate) state: ChangeState,
}

/// The result of an action for one of its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ChangeState {
    /// The action has not reached the message yet, or has ended before it recorded the result.
    Planned,
    /// The action has changed the message.
    Changed,
    /// The message no longer existed, or was in another state.
    Skipped,
}
