//! Delivers dead letters again. A replay is a due time on the row of the letter.
//!
//! An ordered consumer moves a due letter into its queue (`requeue`). Other consumers claim the row (`claim`).

mod claim;
pub(crate) mod delivery;
mod handled;
mod pace;
mod requeue;
pub(crate) mod schedule;
pub(crate) mod subscription;
pub(crate) mod unhandled;
