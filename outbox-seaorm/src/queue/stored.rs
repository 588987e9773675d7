//! A message that was read from the database.

use outbox_core::broker::{StreamPosition, WireMessage};

use super::in_flight::InFlight;

/// A message and where it comes from.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) message: WireMessage,
    pub(super) origin: StreamPosition,
    /// Zero if it is no replay.
    pub(super) replays: u32,
}

/// A message with its number in a queue, and how often it was delivered.
pub(super) type Taken = (i64, u64, Stored, InFlight);
