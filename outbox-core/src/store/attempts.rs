//! The attempt log records the failed and the unfinished attempts at a message. This module defines what the executor
//! reads from the log, and what it writes.

use std::time::{Duration, SystemTime};

use uuid::Uuid;

/// The earlier attempts at a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptLog {
    /// The number of failures that count towards `max_attempts`.
    pub attempts: u32,
    /// The number of starts without a recorded end. The process of such a start has died, or still runs the handler.
    pub open_starts: u32,
    /// The number of open starts during which the message was isolated. They count towards `max_crashes`.
    pub isolated_starts: u32,
    /// An open start is still exclusive. Its handler is running, or its process has died within the last ack wait.
    pub running: bool,
    /// The number of failures with [`Charge::Uncounted`] since the last failure that counted as an attempt.
    pub uncounted: u32,
    /// How often the message has waited for a service or an earlier version. [`Charge::Wait`] sets this number.
    pub waits: u32,
    /// The time at which the current series of waits began, which is when `waits` was last set to 1.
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
    /// What an operator has requested for the message's next delivery.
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
    /// The id of the start. Recording a start with this id again changes only its expiry.
    pub start: Uuid,
    /// This is a first delivery, so the log probably has nothing about the message.
    pub first: bool,
    /// The message is isolated: no other handler of the runtime runs during this attempt.
    pub isolated: bool,
    /// For this time, or until this start ends, the log refuses other starts of the message. Zero lets copies of the
    /// message run at the same time.
    pub exclusive_for: Duration,
}

/// The end of an attempt that has not succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptEnd {
    /// The id of the start, or a new id if no start was recorded. Recording an end with this id again changes nothing.
    pub start: Uuid,
    /// The start was recorded, so this end closes it.
    pub opened: bool,
    /// The message was isolated and has not crashed the process. So it did not cause the earlier crashes either, and
    /// this end closes all its open starts.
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
    /// Sets `waits` to this value, and uses no attempt.
    Wait(u32),
    /// Adds one to `attempts`, and resets `uncounted`.
    Attempt,
    /// Counts like `Attempt`, and also sets `transaction_ended`.
    TransactionEnded,
}
