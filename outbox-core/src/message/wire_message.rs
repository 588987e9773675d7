//! Defines a message as brokers carry it, and its position in a stream.

use std::{fmt, time::SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::headers::Headers;
use crate::serde_time;

/// A message as brokers carry it: a subject, headers and a body.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct WireMessage {
    /// The message's id, if it is known. The broker can use the id to detect duplicates.
    pub id: Option<Uuid>,
    /// The subject that the message is published on, such as `shop.orders.placed`.
    pub subject: String,
    /// All headers, including the CloudEvents attributes, whose names begin with `ce-`.
    pub headers: Headers,
    /// The body, which is the encoded event.
    pub payload: Bytes,
}

impl WireMessage {
    /// A read of several messages ends when their [sizes](Self::size) reach this sum, so that a backlog of large messages
    /// cannot use up the memory.
    pub const PAGE_BYTES: usize = 4 << 20;

    /// Returns the number of bytes of the headers and the payload.
    #[must_use]
    pub fn size(&self) -> usize {
        self.headers.size() + self.payload.len()
    }
}

/// The header that has the ordering key.
pub(crate) const ORDERING_KEY: &str = "ce-partitionkey";
/// The header that each CloudEvent in binary mode has.
pub(crate) const SPEC_VERSION: &str = "ce-specversion";

impl fmt::Debug for WireMessage {
    /// Shows neither header values nor the body: both can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WireMessage")
            .field("id", &self.id)
            .field("subject", &self.subject)
            .field("headers", &self.headers)
            .field("payload_len", &self.payload.len())
            .finish()
    }
}

/// The position at which a stream has stored a message.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamPosition {
    /// The name of the stream. For a replayed dead letter, this is the stream that first stored the message.
    pub stream: String,
    /// The message's sequence in the stream.
    pub sequence: u64,
    /// When the stream stored the message.
    #[serde(with = "serde_time")]
    pub stored_at: SystemTime,
}

impl StreamPosition {
    /// Creates a position.
    #[must_use]
    pub const fn new(stream: String, sequence: u64, stored_at: SystemTime) -> Self {
        Self {
            stream,
            sequence,
            stored_at,
        }
    }
}
