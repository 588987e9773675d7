//! The health of a runtime in this process.

pub mod expiry;
mod report;
mod samples;

pub use report::{Health, HealthReport};
