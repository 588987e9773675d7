//! This module describes dead letters, which are the messages that a consumer could not handle.

use std::{error::Error, fmt, time::SystemTime};

use crate::{
    error::{BoxError, find},
    message::wire_message::{StreamPosition, WireMessage},
};

/// Describes the dead letter from which a delivery comes, if the delivery is a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replayed {
    /// The number that identifies the dead letter, such as 42 in `consumer:42`.
    pub number: u64,
    /// How often the dead letter has been replayed, including this replay.
    pub count: u32,
    /// The reason for which the message became a dead letter.
    pub reason: DeadReason,
    /// The [fingerprint](crate::store::MessageKey::fingerprint) of the original message, from before an operator edited
    /// it. With this hash, the inbox recognises the replay and the original as one message.
    pub fingerprint: uuid::Uuid,
}

/// A message that a consumer could not handle, with the facts that an operator needs to understand and replay it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The name of the consumer that could not handle the message.
    pub consumer: String,
    /// The position of the original message in its stream.
    pub origin: StreamPosition,
    /// The original message.
    pub message: WireMessage,
    /// The reason for which the message became a dead letter.
    pub reason: DeadReason,
    /// The last error's text.
    pub error: String,
    /// The first error's text, if it differs from the last error's text.
    pub first_error: Option<String>,
    /// The number of failures that counted as attempts.
    pub attempts: u32,
    /// The number of deliveries, including those that did not count as attempts.
    pub deliveries: u64,
    /// The number of earlier replays of the message.
    pub replays: u32,
    /// The time at which the first failure was recorded.
    pub first_failed_at: Option<SystemTime>,
    /// The time at which the message became a dead letter.
    pub dead_at: SystemTime,
}

/// The reason for which a message became a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DeadReason {
    /// The headers or the payload cannot be read.
    Undecodable,
    /// No handler of this consumer takes an event of this type.
    UnknownType,
    /// The event's version is newer than the versions that the consumer's program can read.
    NewerVersion,
    /// The consumer's program cannot read the state of the message's saga. A process that can read the state replays the
    /// message at its start.
    UnreadableState,
    /// The handler has rejected the message.
    Rejected,
    /// The message has used all its attempts.
    OutOfAttempts,
    /// The message has crashed its process as often as the handler's options allow.
    Crashed,
    /// The handler has committed or rolled back the inbox's transaction, which only outbox may do. A part of the
    /// handler's changes may be saved.
    TransactionEnded,
    /// The publisher has used one id for two different messages, and the consumer has already handled the other
    /// message.
    ReusedId,
    /// The handler that has published the message has run again, and has published another payload than in its first run. The
    /// consumer has already got the first one.
    SecondRun,
    /// The message has waited as long as allowed for another service, for an earlier version of its entity, or for the
    /// start of its saga.
    Unavailable,
    /// An operator has ended the message's retries, or has cancelled and restored the message.
    Operator,
    /// The message would start a saga that has already started.
    SecondStart,
    /// The message answers a step that is closed, or whose saga has ended. Its handler takes only open sagas.
    LateReply,
    /// The message's key finds the saga of another tenant.
    OtherTenant,
    /// The message is older than the start of its saga's current run.
    EarlierRun,

    /// No running process has a handler for the message. When a process with the handler runs again, that process
    /// replays the message.
    HandlerRemoved,
    /// Version 0.1 has found that the message's handler has moved to another consumer. Only an operator replays the message, because the other
    /// consumer may have handled the message already.
    HandlerMoved,
    /// The consumer's `subjects` exclude the message. Only an operator replays the message, because a consumer with
    /// another database may be responsible for the subject, and may have handled the message.
    SubjectExcluded,
}

impl DeadReason {
    /// Returns whether the reason is a missing handler. A deploy can cause many such dead letters, so they get no copy
    /// in the DLQ.
    #[must_use]
    pub const fn is_missing_handler(self) -> bool {
        matches!(
            self,
            Self::HandlerRemoved | Self::HandlerMoved | Self::SubjectExcluded
        )
    }

    /// Returns whether another message has the id, so that a replay needs a second one.
    #[doc(hidden)]
    #[must_use]
    pub const fn shares_id(self) -> bool {
        matches!(self, Self::ReusedId | Self::SecondRun)
    }

    /// Returns whether the reason is the build that has got the message, so that a deploy can remove it.
    #[doc(hidden)]
    #[must_use]
    pub const fn awaits_build(self) -> bool {
        matches!(
            self,
            Self::UnknownType | Self::NewerVersion | Self::UnreadableState | Self::HandlerRemoved
        )
    }

    /// Returns whether the reason is the failure of a handler, which [`tolerate_failures`](crate::Consumer::tolerate_failures)
    /// declares as normal.
    #[doc(hidden)]
    #[must_use]
    pub const fn can_be_tolerated(self) -> bool {
        matches!(
            self,
            Self::Rejected
                | Self::OutOfAttempts
                | Self::Unavailable
                | Self::Operator
                | Self::SecondStart
                | Self::LateReply
                | Self::OtherTenant
                | Self::EarlierRun
        )
    }

    /// Returns whether the message is no part of the saga that its key finds. The saga does not wait for such a letter.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_foreign_to_saga(self) -> bool {
        matches!(
            self,
            Self::SecondStart | Self::LateReply | Self::OtherTenant
        )
    }

    /// Returns an error with the text `why`. A message that is rejected with this error gets this reason.
    #[doc(hidden)]
    #[must_use]
    pub fn because(self, why: String) -> BoxError {
        Box::new(ReasonedRejection { reason: self, why })
    }

    /// Returns the reason of a message that is rejected with `error`.
    pub(crate) fn of_rejection(error: &(dyn Error + 'static)) -> Self {
        find::<ReasonedRejection>(error).map_or(Self::Rejected, |rejection| rejection.reason)
    }

    #[doc(hidden)]
    pub const ALL: [Self; 19] = [
        Self::HandlerMoved,
        Self::SubjectExcluded,
        Self::HandlerRemoved,
        Self::Undecodable,
        Self::UnknownType,
        Self::NewerVersion,
        Self::UnreadableState,
        Self::Rejected,
        Self::OutOfAttempts,
        Self::Crashed,
        Self::TransactionEnded,
        Self::ReusedId,
        Self::SecondRun,
        Self::Unavailable,
        Self::Operator,
        Self::SecondStart,
        Self::LateReply,
        Self::OtherTenant,
        Self::EarlierRun,
    ];

    /// Returns the name that the reason has in headers and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Undecodable => "undecodable",
            Self::UnknownType => "unknown-type",
            Self::NewerVersion => "newer-version",
            Self::UnreadableState => "unreadable-state",
            Self::Rejected => "rejected",
            Self::OutOfAttempts => "out-of-attempts",
            Self::Crashed => "crashed",
            Self::TransactionEnded => "transaction-ended",
            Self::ReusedId => "reused-id",
            Self::SecondRun => "second-run",
            Self::Unavailable => "unavailable",
            Self::HandlerRemoved => "handler-removed",
            Self::HandlerMoved => "handler-moved",
            Self::SubjectExcluded => "subject-excluded",
            Self::Operator => "operator",
            Self::SecondStart => "second-start",
            Self::LateReply => "late-reply",
            Self::OtherTenant => "other-tenant",
            Self::EarlierRun => "earlier-run",
        }
    }

    /// Returns the reason whose [`as_str`](Self::as_str) is `name`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }
}

/// The error of [`DeadReason::because`].
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
struct ReasonedRejection {
    reason: DeadReason,
    why: String,
}

impl fmt::Display for DeadReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
