//! Defines timers. A timer is a delayed event, which a transaction can cancel or replace.

use uuid::Uuid;

/// The names of the timers of schedules begin with this text. The application's own timers must not use this prefix.
pub const SCHEDULE_PREFIX: &str = "schedule:";

/// The event to cancel. It converts from a name (`&str`, `String`) and from a message id (`Uuid`).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimerRef {
    /// The event that was published with this [name](crate::PublishOptions::name).
    Name(String),
    /// The message with this id, which `publish` has returned.
    Id(Uuid),
}

impl From<&str> for TimerRef {
    fn from(name: &str) -> Self {
        Self::Name(name.to_owned())
    }
}

impl From<&String> for TimerRef {
    fn from(name: &String) -> Self {
        Self::Name(name.clone())
    }
}

impl From<String> for TimerRef {
    fn from(name: String) -> Self {
        Self::Name(name)
    }
}

impl From<Uuid> for TimerRef {
    fn from(id: Uuid) -> Self {
        Self::Id(id)
    }
}

/// The result of [`Bus::cancel`](struct.Bus.html#method.cancel).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cancellation {
    /// The event is never published if the transaction commits.
    Cancelled,
    /// No delayed event has this id. If the transaction commits, the service's consumers cancel the message, unless they
    /// have already handled it. [`Bus::status`](struct.Bus.html#method.status) shows the result.
    Requested,
    /// No delayed event has this name. A relay has already begun to publish it, or it was cancelled or replaced before, or
    /// it never existed.
    TooLate,
}

impl Cancellation {
    /// Returns whether a delayed event was cancelled in time. This is `false` for [`Requested`](Self::Requested).
    #[must_use]
    pub const fn is_cancelled(self) -> bool {
        matches!(self, Self::Cancelled)
    }
}
