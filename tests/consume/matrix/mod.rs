//! Each guarantee of a consumer, on each broker, in each mode, and on each database.
//!
//! The consumers have their default settings, unless a test is about an option. `tests/run all matrix::` runs all cells.

mod crashes;
mod deploys;
mod effects;
mod failures;
mod foreign;
mod headers;
mod operators;
mod options;
mod rollbacks;
mod streams;
mod tenants;
mod timers;
