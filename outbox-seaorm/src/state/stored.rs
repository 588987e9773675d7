//! A message that was read from the database.

use outbox_core::broker::{Replayed, StreamPosition, WireMessage};

use super::in_flight::InFlight;

/// A message and where it comes from.
#[derive(Debug, Clone)]
pub(crate) struct Stored {
    pub(crate) message: WireMessage,
    pub(crate) origin: StreamPosition,
    /// Set for a replayed dead letter in a queue.
    pub(crate) replay: Option<Replayed>,
}

/// A message with its number in a queue, and how often it was delivered.
pub(crate) type Taken = (i64, u64, Stored, InFlight);
