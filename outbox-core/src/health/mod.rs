//! The health of a runtime in this process.

mod operations;
mod outbox;
mod report;
mod samples;

pub use report::{Health, HealthReport};
