//! Dead letters: the messages that a consumer could not handle.

use std::{fmt, time::SystemTime};

use crate::message::wire_message::{StreamPosition, WireMessage};

/// The dead letter that a delivery replays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replayed {
    /// The dead letter's number.
    pub number: u64,
    /// How often it has been replayed, including this time.
    pub count: u32,
    /// Why it was a dead letter.
    pub reason: DeadReason,
    /// The [fingerprint](crate::store::MessageKey::fingerprint) of the original message, from before any edit.
    pub fingerprint: uuid::Uuid,
}

/// A message that a consumer gave up, with all that is needed to understand and replay it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The consumer that gave it up.
    pub consumer: String,
    /// Where the original is stored.
    pub origin: StreamPosition,
    /// The original message.
    pub message: WireMessage,
    /// Why.
    pub reason: DeadReason,
    /// The last error's text.
    pub error: String,
    /// The first error's text, if another.
    pub first_error: Option<String>,
    /// Counted attempts.
    pub attempts: u32,
    /// Deliveries.
    pub deliveries: u64,
    /// How often it had been replayed before.
    pub replays: u32,
    /// When the first failure was recorded.
    pub first_failed_at: Option<SystemTime>,
    /// When it was given up.
    pub dead_at: SystemTime,
}

/// Why a consumer gave a message up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DeadReason {
    /// The headers or the payload cannot be read.
    Undecodable,
    /// No handler of this consumer takes an event of this type.
    UnknownType,
    /// The version is newer than this build knows.
    NewerVersion,
    /// The handler rejected it.
    Rejected,
    /// It failed as often as allowed.
    OutOfAttempts,
    /// It crashed its process as often as allowed.
    Crashed,
    /// The handler ended the transaction itself, so its effect may be half done.
    TransactionEnded,
    /// Another message of the same source was handled with the same id.
    ReusedId,
    /// It has waited as long as allowed for another service or for an earlier version.
    Unavailable,
    /// An operator has ended its retries.
    Operator,

    /// No running build has its handler. A process with the handler replays it.
    HandlerRemoved,
    /// Its handler has moved to another consumer. Only an operator replays it, because that consumer may have handled it.
    HandlerMoved,
    /// The consumer's `subjects` leave it out. Only an operator replays it, because another database may have handled it.
    SubjectExcluded,
}

impl DeadReason {
    /// Whether no handler has seen the message. A deploy can cause many such letters, so they get no copy in the DLQ.
    #[must_use]
    pub const fn is_missing_handler(self) -> bool {
        matches!(
            self,
            Self::HandlerRemoved | Self::HandlerMoved | Self::SubjectExcluded
        )
    }

    const ALL: [Self; 13] = [
        Self::HandlerMoved,
        Self::SubjectExcluded,
        Self::HandlerRemoved,
        Self::Undecodable,
        Self::UnknownType,
        Self::NewerVersion,
        Self::Rejected,
        Self::OutOfAttempts,
        Self::Crashed,
        Self::TransactionEnded,
        Self::ReusedId,
        Self::Unavailable,
        Self::Operator,
    ];

    /// The name in headers and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Undecodable => "undecodable",
            Self::UnknownType => "unknown-type",
            Self::NewerVersion => "newer-version",
            Self::Rejected => "rejected",
            Self::OutOfAttempts => "out-of-attempts",
            Self::Crashed => "crashed",
            Self::TransactionEnded => "transaction-ended",
            Self::ReusedId => "reused-id",
            Self::Unavailable => "unavailable",
            Self::HandlerRemoved => "handler-removed",
            Self::HandlerMoved => "handler-moved",
            Self::SubjectExcluded => "subject-excluded",
            Self::Operator => "operator",
        }
    }

    /// The reason of this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }
}

impl fmt::Display for DeadReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
