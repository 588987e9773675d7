//! Keeps a durable at the right message when it is deleted, its stream loses messages, or its subjects change.

pub(crate) mod backfill;
pub(crate) mod backfill_state;
pub(crate) mod compare;
pub(crate) mod moved;
pub(crate) mod position;
mod restart;
pub(crate) mod transform;
mod unsubscribed;
