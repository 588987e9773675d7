//! The limits of job consumers hold across processes, on each broker and database. The clock is the real one.

mod checkpoints;
mod deploys;
mod health;
mod isolation;
mod large;
mod latest;
mod limits;
mod operators;
mod progress;
mod rate;
mod replays;
#[cfg(feature = "all")]
mod states;
mod status;
pub(super) mod support;
mod tenants;
