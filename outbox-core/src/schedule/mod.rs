//! Recurring events. The next period of a schedule is a delayed event with a name.
//!
//! Each runtime with the schedule tries to replace its row. The one that succeeds sets the next timer in the same transaction.
//! The relay knows nothing of schedules, because it can belong to another service or release.

#[cfg(feature = "cron")]
mod cron;
mod decide;
mod recurring;
mod scheduler;

#[cfg(feature = "cron")]
pub use cron::Schedule;
pub(crate) use recurring::Recurring;
pub use recurring::ScheduleError;
pub(crate) use scheduler::Scheduler;
