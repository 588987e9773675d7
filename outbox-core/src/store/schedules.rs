//! The state of a service's schedules, which its processes share.

use std::time::SystemTime;

use uuid::Uuid;

/// A schedule, and the latest period for which a timer was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSchedule {
    /// The schedule's name.
    pub name: String,
    /// A hash of its expression, time zone, event and targets.
    pub definition: Uuid,
    /// The time of the period.
    pub period: SystemTime,
    /// The state of the period's timer.
    pub state: PeriodState,
}

/// The state of the timer of a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeriodState {
    /// It was set. A relay or an operator can have taken it since.
    Set,
    /// It was withdrawn in time, so the period is not published.
    Withdrawn,
    /// It was gone when it was to be withdrawn, so the period must not get another one.
    Spent,
}
