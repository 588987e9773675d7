//! This module defines the queries and the results of an operator's search for messages.

use std::{
    ops::RangeInclusive,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use serde::Serialize;
use uuid::Uuid;

use crate::{
    Headers,
    message::{
        percent,
        wire::{self, CAUSATION_ID, CORRELATION_ID},
        wire_message::{ORDERING_KEY, StreamPosition, WireMessage},
    },
};

/// The criterion of a search for messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageQuery {
    /// The message with this id.
    Id(Uuid),
    /// Messages with this ordering key.
    Key(String),
    /// The messages that a message may have caused: its direct effects, and all messages with its correlation id.
    Related {
        /// The message's id.
        id: Uuid,
        /// The message's correlation id.
        correlation_id: String,
    },
}

impl MessageQuery {
    /// Returns whether `message` meets the criterion.
    #[must_use]
    pub fn matches(&self, message: &FoundMessage) -> bool {
        match self {
            Self::Id(id) => message.id == *id,
            Self::Key(key) => message.key.as_ref() == Some(key),
            Self::Related { id, correlation_id } => {
                message.causality.causation_id == Some(*id)
                    || message.causality.correlation_id == *correlation_id
            }
        }
    }

    /// Returns the names and values of the headers of which a matching message has at least one. A search by id has no
    /// such headers.
    #[must_use]
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Id(_) => Vec::new(),
            Self::Key(key) => vec![(ORDERING_KEY, percent::encode(key).into_owned())],
            Self::Related { id, correlation_id } => vec![
                (CAUSATION_ID, id.to_string()),
                (CORRELATION_ID, percent::encode(correlation_id).into_owned()),
            ],
        }
    }

    /// Returns the time at which the query's id was created, if the id contains a time. The wanted messages were stored
    /// after that time.
    #[must_use]
    pub fn created_at(&self) -> Option<SystemTime> {
        let (Self::Id(id) | Self::Related { id, .. }) = self else {
            return None;
        };
        let (seconds, nanos) = id.get_timestamp()?.to_unix();
        SystemTime::UNIX_EPOCH.checked_add(Duration::new(seconds, nanos))
    }
}

/// A message that a broker stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundMessage {
    /// The message's id.
    pub id: Uuid,
    /// The name of the program that published the message.
    pub source: String,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// The ids that link the message to its cause.
    pub causality: Causality,
    /// The position of the message in its stream.
    pub origin: StreamPosition,
    /// The message's subject and headers. The payload is empty.
    pub head: WireMessage,
    /// The [size](WireMessage::size) of the message, as far as the search has read it.
    pub size: usize,
    /// The consumers that may not have handled the message yet.
    pub waits_for: Vec<String>,
}

impl FoundMessage {
    /// Describes a message that waits for no consumer. Returns `None` if its headers cannot be read.
    #[must_use]
    pub fn new(message: WireMessage, origin: StreamPosition) -> Option<Self> {
        let envelope = wire::incoming(&message, origin.stored_at).ok()?;
        Some(Self {
            id: envelope.id,
            source: envelope.source,
            event_type: envelope.event_type,
            key: envelope.key,
            causality: Causality {
                correlation_id: envelope.correlation_id,
                causation_id: envelope.causation_id.and_then(|id| id.parse().ok()),
            },
            origin,
            size: message.size(),
            head: WireMessage {
                payload: Bytes::new(),
                ..message
            },
            waits_for: Vec::new(),
        })
    }
}

/// The ids that link a message to the message that has caused it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Causality {
    /// The id that all messages with the same original cause share.
    pub correlation_id: String,
    /// The id of the message whose handler has published this message.
    pub causation_id: Option<Uuid>,
}

impl Causality {
    /// Reads the ids from the headers of the message `id`.
    #[must_use]
    pub fn from_headers(id: Uuid, headers: &Headers) -> Self {
        let correlation_id = headers.get(CORRELATION_ID).map(percent::decode_or_keep);
        Self {
            correlation_id: correlation_id.unwrap_or_else(|| id.to_string()),
            causation_id: headers.get(CAUSATION_ID).and_then(|id| id.parse().ok()),
        }
    }
}

/// The messages that a search has found, and the places that the search has left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SearchResult<T> {
    /// The messages that were found.
    pub messages: Vec<T>,
    /// One sentence per place that was not searched completely. Further messages can be in these places. Empty if the
    /// search has covered all messages that are still kept.
    pub gaps: Vec<String>,
}

impl<T> Default for SearchResult<T> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            gaps: Vec::new(),
        }
    }
}

/// These methods are for the other crates of outbox.
#[doc(hidden)]
impl<T> SearchResult<T> {
    pub fn append(&mut self, other: Self) {
        self.messages.extend(other.messages);
        self.gaps.extend(other.gaps);
    }

    /// Records a gap, unless the `searched` ranges cover the sequences that `stream` keeps. The ranges must be within
    /// `kept`, and must not overlap.
    pub fn record_extent(
        &mut self,
        stream: &str,
        kept: &RangeInclusive<u64>,
        searched: &[RangeInclusive<u64>],
    ) {
        let length = |range: &RangeInclusive<u64>| (range.end() + 1).saturating_sub(*range.start());
        if searched.iter().map(length).sum::<u64>() >= length(kept) {
            return;
        }
        let describe =
            |range: &RangeInclusive<u64>| format!("{} to {}", range.start(), range.end());
        let ranges = searched.iter().filter(|range| !range.is_empty());
        let ranges: Vec<_> = ranges.map(describe).collect();
        self.gaps.push(if ranges.is_empty() {
            format!(
                "stream `{stream}` was not searched, because all its messages are older than the id"
            )
        } else {
            format!(
                "stream `{stream}` keeps the messages {}, and only {} were searched",
                describe(kept),
                ranges.join(" and ")
            )
        });
    }
}
