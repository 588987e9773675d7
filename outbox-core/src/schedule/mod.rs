//! Recurring events. The next period of a schedule is a delayed event with a name.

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
