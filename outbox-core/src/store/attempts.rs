//! The attempt log records the failed and the unfinished attempts at a message. This module defines what the executor
//! reads from the log, and what it writes.

use std::time::{Duration, SystemTime};

use uuid::Uuid;

/// The earlier attempts at a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptLog {
    /// The number of failures that count towards `max_attempts`.
    pub attempts: u32,
    /// The number of *open attempts*: calls of the handler whose start was recorded, and whose end was not. The process
    /// of such a call has died, or still runs the handler.
    pub open_attempts: u32,
    /// The number of open attempts during which no other handler ran in the runtime. Only this message can have caused
    /// such a crash, so these attempts count towards `max_crashes`.
    pub isolated_attempts: u32,
    /// Whether an unfinished call of the handler still keeps other calls for this message from starting. That handler
    /// is running, or its process has died less than `ack_wait` ago.
    pub running: bool,
    /// The number of failures with [`Charge::Uncounted`] since the last failure that counted as an attempt. A deadlock
    /// is such a failure.
    pub uncounted: u32,
    /// How often the message has waited for an unavailable service, or for an earlier version of its entity.
    /// [`Charge::Wait`] sets this number.
    pub waits: u32,
    /// The time at which the current series of waits began, which is when `waits` was last set to 1.
    pub waiting_since: Option<SystemTime>,
    /// How many earlier messages were missing when the message last came too early.
    pub missing: Option<u64>,
    /// Whether the handler has committed or rolled back the inbox's transaction. A retry could repeat saved changes, so
    /// the message must become a dead letter.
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
    /// The [`copy_id`](OpenAttempt::copy_id) of the first attempt that had one.
    pub copy_id: Option<Uuid>,
}

/// An operator's request for the next delivery of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorRequest {
    /// Run the handler without further delay. The request is cleared when the handler next starts.
    Retry,
    /// Make the message a dead letter.
    DeadLetter,
}

/// Describes a message that waits for a retry, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryNote {
    /// The hash of the message's tenant.
    pub tenant: Option<Uuid>,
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

/// The record that a handler is about to run for a message. If no end is recorded later, the record shows that the
/// process has crashed during the attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenAttempt {
    /// The id of this attempt. Opening an attempt with the same id again only renews `exclusive_for`.
    pub attempt_id: Uuid,
    /// Whether this is the message's first delivery. The log then probably has no row for the message, so the store
    /// tries a cheaper INSERT first.
    pub first: bool,
    /// The message is isolated: no other handler of the runtime runs during this attempt.
    pub isolated: bool,
    /// For this time, or until this attempt ends, the log refuses other attempts at the message. Zero lets copies of the
    /// message run at the same time.
    pub exclusive_for: Duration,
    /// The value that tells the message from a different one with its id. A log with another value refuses the attempt.
    /// `None` in a consumer without an inbox, which handles both messages.
    pub copy_id: Option<Uuid>,
    /// The hash of the message's tenant.
    pub tenant: Option<Uuid>,
}

/// The end of an attempt that has not succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptEnd {
    /// The id from the `OpenAttempt`, or a new id if the attempt was not opened. Recording an end with this id
    /// again changes nothing.
    pub attempt_id: Uuid,
    /// Whether the attempt was opened in the log. If so, this end lowers `AttemptLog::open_attempts`.
    pub opened: bool,
    /// Whether the handler ran while no other handler of the runtime did. The process has survived that run, so the
    /// message did not cause the earlier crashes either. This end then closes all open attempts of the message.
    pub isolated: bool,
    /// Which counter of the attempt log the failure changes.
    pub charge: Charge,
    /// How many earlier messages are missing, if the message has come too early.
    pub missing: Option<u64>,
    /// The failure's text.
    pub error: Option<String>,
    /// As [`OpenAttempt::copy_id`]. A log with another value stays unchanged.
    pub copy_id: Option<Uuid>,
}

/// How the end of an attempt changes the [`AttemptLog`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Charge {
    /// No counter changes.
    Nothing,
    /// Adds one to `uncounted`. The failure, such as a deadlock, does not count towards `max_attempts`.
    Uncounted,
    /// Sets `waits` to this value. The wait does not count towards `max_attempts`.
    Wait(u32),
    /// Adds one to `attempts`, and resets `uncounted`.
    Attempt,
    /// Counts like `Attempt`, and also sets `transaction_ended`.
    TransactionEnded,
}
