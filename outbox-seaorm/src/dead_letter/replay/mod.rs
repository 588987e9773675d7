//! Delivers dead letters again. A replay is a due time on the row of the letter.

mod claim;
pub(crate) mod delivery;
mod pace;
pub(crate) mod schedule;
pub(crate) mod subscription;
