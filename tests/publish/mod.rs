//! Publishing in a transaction: at once, with a delay, or by a schedule.

mod commits;
mod hooks;
mod lost_transactions;
mod payloads;
mod plain_sql;
mod repositories;
mod schedules;
#[cfg(feature = "all")]
mod sqlx_transactions;
#[cfg(feature = "all")]
mod sqlx_traps;
#[cfg(feature = "all")]
mod subjects;
mod timers;
#[cfg(feature = "all")]
mod traps;
