//! This module decides the next step of a schedule. All functions are pure.
//!
//! | state of the stored period | before the period's time | from the period's time on |
//! |---|---|---|
//! | `Set` | wait, or withdraw the timer if the schedule has changed | set the next period |
//! | `Withdrawn` | set the next period | set the missed period |
//! | `Spent` | wait if it is still the next period, otherwise set the next period | set the next period |

use std::time::{Duration, SystemTime};

use super::recurring::Recurring;
use crate::store::{PeriodState, StoredSchedule};

/// If no running process defines a schedule any more, the schedule's row is deleted this long after its last period.
/// Until then, a process that defines the schedule can start again, and publish the missed period.
const FORGET_AFTER: Duration = Duration::from_hours(7 * 24);

/// If the clock is set back by less than this time, the schedule keeps waiting for its stored period. No period is then
/// published twice.
const CLOCK_STEP: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScheduleStep {
    /// Set the timer of this period.
    Set(SystemTime),
    /// Cancel the timer of the stored period.
    Withdraw,
    /// Delete the schedule's row.
    Delete,
    /// Check the schedule again after this time.
    Wait(Duration),
}

/// Decides the next step for a schedule that this process defines. The caller has checked that the newest live process
/// with this schedule defines it in the same way.
pub(super) fn for_own_schedule(
    schedule: &Recurring,
    stored: &StoredSchedule,
    now: SystemTime,
) -> ScheduleStep {
    let ahead = stored
        .period
        .duration_since(now)
        .ok()
        .filter(|ahead| !ahead.is_zero());
    let period_after = &schedule.period_after;
    let next = match (stored.state, ahead) {
        // An earlier period than the stored one is still to come. This happens if the timer was set while the
        // database's clock was ahead. Waiting for the stored period would skip the earlier ones.
        (PeriodState::Set, Some(_))
            if period_after(now + CLOCK_STEP).is_some_and(|next| next < stored.period) =>
        {
            return ScheduleStep::Withdraw;
        }
        (PeriodState::Set, Some(ahead)) if stored.definition == schedule.definition => {
            return ScheduleStep::Wait(ahead);
        }
        (PeriodState::Set, Some(_)) => return ScheduleStep::Withdraw,
        // The period has passed while no process had the schedule, so its event is published late.
        (PeriodState::Withdrawn, None) => Some(stored.period),
        // An operator has published or cancelled the period before its time. Only the schedule's row records that, so
        // the row must not change until the period has passed.
        (PeriodState::Spent, Some(ahead)) if period_after(now) == Some(stored.period) => {
            return ScheduleStep::Wait(ahead);
        }
        _ => period_after(now),
    };
    next.map_or(ScheduleStep::Wait(Duration::MAX), ScheduleStep::Set)
}

/// Decides the next step for a stored schedule that no live process defines, for example because a deploy has removed
/// it.
pub(super) fn for_abandoned_schedule(stored: &StoredSchedule, now: SystemTime) -> ScheduleStep {
    let age = now.duration_since(stored.period).unwrap_or_default();
    match stored.state {
        PeriodState::Set => ScheduleStep::Withdraw,
        _ if age > FORGET_AFTER => ScheduleStep::Delete,
        _ => ScheduleStep::Wait(Duration::MAX),
    }
}
