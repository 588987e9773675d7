//! The health of a runtime in this process.

pub mod expiry;
pub mod loss;
mod operations;
mod outbox;
mod report;
mod samples;

pub use report::{Health, HealthReport};
