//! This module defines the stored state of a schedule, which all processes of a service share.

use std::time::SystemTime;

use uuid::Uuid;

/// The row of a schedule, with the latest period for which a timer was set. A period is one time at which the schedule
/// is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSchedule {
    /// The schedule's name.
    pub name: String,
    /// A hash of the schedule's expression, time zone, event and targets.
    pub definition: Uuid,
    /// The time at which the latest timer is or was due.
    pub period: SystemTime,
    /// The state of the period's timer.
    pub state: PeriodState,
    /// The random value that the ids of the events include. `None` until a period has been set with one.
    pub salt: Option<Uuid>,
}

/// The state of the timer of a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeriodState {
    /// The timer was set. A relay or an operator can have published or cancelled it since.
    Set,
    /// The timer was cancelled in time, so the period's event is not published.
    Withdrawn,
    /// The timer no longer existed when it was to be cancelled. Its event may have been published, so the period must
    /// not get another timer.
    Spent,
}
