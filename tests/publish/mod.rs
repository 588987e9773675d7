//! Publishing in a transaction: at once, with a delay, or by a schedule.

mod commits;
mod lost_transactions;
mod repositories;
mod schedules;
mod subjects;
mod timers;
mod traps;
