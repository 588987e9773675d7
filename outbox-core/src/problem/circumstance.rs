//! This module defines the facts about a problem that change the advice for it.

use serde::{Deserialize, Serialize};

/// A fact that calls for other advice than the problem's kind alone. Each variant belongs to one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Circumstance {
    /// The consumer that is behind refuses `messages_per_transaction`.
    NoSharedTransactions,
    /// A consumer is behind, and handlers wait for rows that other handlers have locked.
    LockContention,
    /// Single messages of the failing consumer fail in normal operation.
    ToleratedFailures,
    /// The failing consumer still handles a part of its messages.
    PartialFailure,
    /// The latest dead letter was announced, so a saga or a caller can have acted on the failure.
    AnnouncedLetter,
    /// The consumer handles events with a high hop count.
    Loop,
    /// No consumer has taken the events that wait, so no process would help.
    UnreadEvents,
    /// The handlers have moved, and their old consumer only keeps copies for a rollback.
    Moved,
    /// A newer version of outbox has reported the problem.
    #[serde(other)]
    Unknown,
}
