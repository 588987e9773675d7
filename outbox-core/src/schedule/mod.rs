//! This module publishes recurring events. A *period* is one time at which a schedule is due. The next period of a
//! schedule is a timer, which is a delayed event with a name.
//!
//! Each runtime with the schedule tries to replace the schedule's row. The runtime that succeeds sets the next timer in
//! the same transaction. The relay knows nothing of schedules, because the relay can run in another service, or in a
//! release that lacks the schedule.

#[cfg(feature = "cron")]
mod cron;
mod decide;
mod recurring;
mod scheduler;

#[cfg(feature = "cron")]
pub use cron::Schedule;
pub(crate) use recurring::Recurring;
pub use recurring::ScheduleError;
pub(crate) use scheduler::ScheduleKeeper;
