//! This module describes a stream that deletes old messages, as one consumer sees it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// One observation of a stream that deletes old messages, and of a consumer's position in that stream. A comparison of
/// two such windows shows whether the consumer has lost messages. The counts do not include replayed dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamWindow {
    /// The stream's name.
    pub stream: String,
    /// When the stream was created, in microseconds since 1970 by the server's clock.
    pub created: i64,
    /// The time at which the last message was stored, in microseconds since 1970 by the server's clock.
    pub last_stored: i64,
    /// A value that changes when the consumer is created again or gets other subjects. The counts of two windows can be
    /// compared only if their generations are equal.
    pub generation: String,
    /// The age at which the stream deletes a message. `None` if the stream has no age limit.
    pub max_age: Option<Duration>,
    /// The age of the oldest message that is not acknowledged.
    pub oldest: Option<Duration>,
    /// Whether an acknowledgement can delete a message from the stream.
    pub deletes_handled: bool,
    /// The sequence of the stream's first message.
    pub first_sequence: u64,
    /// The last sequence that the stream has assigned to a message.
    pub last_sequence: u64,
    /// How many messages the stream has, of all subjects.
    pub messages: u64,
    /// The most messages that the stream keeps per subject.
    pub max_per_subject: Option<u64>,
    /// Whether the consumer's subjects cover all subjects of the stream, so that each stored message is for the
    /// consumer.
    pub is_unfiltered: bool,
    /// The sequence up to which the consumer has read the stream.
    pub delivered_sequence: u64,
    /// The sequence of the oldest message that is not acknowledged. `None` if there is none, or if it cannot be read.
    pub oldest_sequence: Option<u64>,
    /// The total number of deliveries to the consumer, including redeliveries.
    pub deliveries: u64,
    /// Messages that are not delivered yet.
    pub pending: u64,
    /// Messages that are delivered and not acknowledged.
    pub ack_pending: u64,
}

impl StreamWindow {
    /// Returns whether the stream still ends with the same message. It was then neither created again nor truncated.
    pub(crate) fn ends_like(&self, other: &Self) -> bool {
        let end = |window: &Self| (window.created, window.last_sequence, window.last_stored);
        end(self) == end(other)
    }
}

/// The change of a stream since an earlier [`StreamWindow`] was observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamChange {
    /// The stream is still the observed one: it was neither created again nor truncated.
    Continued,
    /// The server does not find the stream. A server that is still starting can give this answer, too.
    Missing,
    /// The stream was deleted and created again.
    Recreated,
    /// The stream has lost its last messages.
    Truncated,
}
