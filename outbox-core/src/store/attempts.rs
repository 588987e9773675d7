//! The attempt log: the failed and unfinished attempts at a message.

use std::time::{Duration, SystemTime};

use uuid::Uuid;

/// The earlier attempts at a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptLog {
    /// Failures that were recorded and counted.
    pub attempts: u32,
    /// Starts whose end was never recorded: the process died, or is still at it.
    pub open_starts: u32,
    /// Those of them that were isolated.
    pub isolated_starts: u32,
    /// One of them is still exclusive. It is running, or its process has died within the last ack wait.
    pub running: bool,
    /// Ends with [`Charge::Uncounted`] since the last counted one.
    pub uncounted: u32,
    /// The number of the latest [`Charge::Wait`].
    pub waits: u32,
    /// When `waits` was last set to 1.
    pub waiting_since: Option<SystemTime>,
    /// The handler has ended its transaction, so the message must become a dead letter.
    pub transaction_ended: bool,
    /// The first failure's text.
    pub first_error: Option<String>,
    /// The latest failure's text.
    pub last_error: Option<String>,
    /// When the first failure was recorded.
    pub first_failed_at: Option<SystemTime>,
    /// When the latest failure was recorded.
    pub last_failed_at: Option<SystemTime>,
    /// An operator's request for the next delivery.
    pub request: Option<OperatorRequest>,
}

/// An operator's request for the next delivery of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorRequest {
    /// Run the handler without further delay. The next start ends this request.
    Retry,
    /// Make the message a dead letter.
    DeadLetter,
}

/// Describes a message that waits for a retry, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryNote {
    /// The message's id.
    pub message_id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// The time until the redelivery.
    pub delay: Duration,
    /// The [receipt](crate::broker::DeliveryHandle::receipt) of the last delivery.
    pub receipt: Option<String>,
}

/// A start that is recorded before the handler runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttemptStart {
    /// Identifies the start. Recording the same start again changes nothing but its expiry.
    pub start: Uuid,
    /// This is a first delivery, so the log probably has nothing about the message.
    pub first: bool,
    /// No other handler runs.
    pub isolated: bool,
    /// For how long no other start is recorded, unless this one ends before. Zero if copies may run at the same time.
    pub exclusive_for: Duration,
}

/// How a start ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptEnd {
    /// Identifies the start, even if that was not recorded. Recording its end again changes nothing.
    pub start: Uuid,
    /// The start had been recorded and is to be closed.
    pub opened: bool,
    /// It was isolated. Its end shows that the message did not cause the earlier crashes, so no start stays open.
    pub isolated: bool,
    /// How the failure counts.
    pub charge: Charge,
    /// The failure's text.
    pub error: Option<String>,
}

/// How the end of an attempt changes the [`AttemptLog`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Charge {
    /// No counter changes.
    Nothing,
    /// Adds one to `uncounted`.
    Uncounted,
    /// Sets `waits`.
    Wait(u32),
    /// Adds one to `attempts`, and resets `uncounted`.
    Attempt,
    /// As `Attempt`, and sets `transaction_ended`.
    TransactionEnded,
}
