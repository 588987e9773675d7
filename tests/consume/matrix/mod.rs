//! Each guarantee of a consumer, on each broker, in each mode, and on each database.
//!
//! The consumers have their default settings, unless a test is about an option. `tests/run all matrix::` runs all cells.

mod cancellations;
#[cfg(feature = "all")]
mod crashes;
mod dead_keys;
mod deploys;
mod effects;
mod failures;
mod foreign;
mod headers;
#[cfg(feature = "all")]
mod moves;
mod operators;
mod options;
mod republishing;
#[cfg(feature = "all")]
mod resets;
#[cfg(feature = "all")]
mod restores;
#[cfg(feature = "all")]
mod rollbacks;
mod streams;
#[cfg(feature = "all")]
mod tenants;
mod timers;
