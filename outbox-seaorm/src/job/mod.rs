//! The upkeep of cancellations and checkpoints.

pub(crate) mod retention;
pub(crate) mod retries;
