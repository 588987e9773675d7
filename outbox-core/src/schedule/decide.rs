//! Decides the next step of a schedule, without I/O.

use std::time::{Duration, SystemTime};

use super::recurring::Recurring;
use crate::store::{PeriodState, StoredSchedule};

/// How long after its last period a schedule that no process has is deleted. Until then, it can return and publish that period.
const FORGET_AFTER: Duration = Duration::from_hours(7 * 24);

/// If the clock is set back by less than this, the schedule waits for its period. No period is then published twice.
const CLOCK_STEP: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Set the timer of this period.
    Set(SystemTime),
    Withdraw,
    Delete,
    Wait(Duration),
}

/// For a schedule whose definition in this process is the one in effect.
pub(super) fn own(schedule: &Recurring, stored: &StoredSchedule, now: SystemTime) -> Step {
    let ahead = stored.period.duration_since(now).ok();
    let ahead = ahead.filter(|ahead| !ahead.is_zero());
    let after = &schedule.after;
    let next = match (stored.state, ahead) {
        // The period was set while the database's clock was ahead. Earlier periods would be missed.
        (PeriodState::Set, Some(_))
            if after(now + CLOCK_STEP).is_some_and(|next| next < stored.period) =>
        {
            return Step::Withdraw;
        }
        (PeriodState::Set, Some(ahead)) if stored.definition == schedule.definition => {
            return Step::Wait(ahead);
        }
        (PeriodState::Set, Some(_)) => return Step::Withdraw,
        // The period has passed while no process had the schedule.
        (PeriodState::Withdrawn, None) => Some(stored.period),
        // An operator has published or cancelled the period before its time. Only this row remembers that, so it stays until then.
        (PeriodState::Spent, Some(ahead)) if after(now) == Some(stored.period) => {
            return Step::Wait(ahead);
        }
        _ => after(now),
    };
    next.map_or(Step::Wait(Duration::MAX), Step::Set)
}

/// For a schedule that no live process has.
pub(super) fn abandoned(stored: &StoredSchedule, now: SystemTime) -> Step {
    let age = now.duration_since(stored.period).unwrap_or_default();
    match stored.state {
        PeriodState::Set => Step::Withdraw,
        _ if age > FORGET_AFTER => Step::Delete,
        _ => Step::Wait(Duration::MAX),
    }
}
