//! The forms that a message has after it was read from the database.

use outbox_core::broker::{Replayed, ServerMark, StreamPosition, WireMessage};

use super::in_flight::InFlightToken;

/// A message from a row of the stream, of a queue or of the dead letters.
#[derive(Debug, Clone)]
pub(crate) struct StoredMessage {
    pub(crate) message: WireMessage,
    /// The position at which a broker first stored the message.
    pub(crate) origin: StreamPosition,
    /// The dead letter that this message replays. Only the queue of a consumer with order or slots has such messages.
    pub(crate) replay: Option<Replayed>,
}

/// A message of a queue that is claimed for this process.
#[derive(Debug)]
pub(crate) struct ClaimedMessage {
    /// The message's number in its queue.
    pub(crate) seq: i64,
    /// The number of deliveries, including this one.
    pub(crate) deliveries: u64,
    pub(crate) stored: StoredMessage,
    pub(crate) in_flight: InFlightToken,
    /// The server of the database that has the claim.
    pub(crate) server: Option<ServerMark>,
    /// With `latest_per_key`, the `job_hash` of the older messages that this message can replace, if the queue has any.
    pub(crate) replaced_series: Option<i64>,
}

impl ClaimedMessage {
    pub(crate) const fn is_first_delivery(&self) -> bool {
        self.deliveries == 1
    }
}
