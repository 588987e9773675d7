//! Describes dead events and the dead letters of consumers in one form, as operators see them.

use std::{collections::BTreeMap, fmt, time::SystemTime};

use bytes::Bytes;
use outbox_core::{
    Headers,
    broker::{DeadLetter, DeadLetterId, StreamPosition, WireMessage},
    internal::one_line,
    media_type, serde_time,
    store::{HeldRow, MessageKey, OutboxRow},
    wire,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::dead_letter::read;

/// A dead letter without its headers and payload. All texts are on one line, and have no control characters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeadLetterSummary {
    /// The dead letter's id.
    pub id: DeadLetterId,
    /// The consumer that could not handle the message. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// The target that the event could not be published to. `None` for a message of a consumer.
    pub target: Option<String>,
    /// The message's id, if it could be read.
    pub message_id: Option<Uuid>,
    #[serde(skip)]
    pub(super) attempt_id: Option<Uuid>,
    /// The event's stable name, if it could be read.
    pub event_type: Option<String>,
    /// The subject to which the message was sent, such as `shop.placed`.
    pub subject: String,
    /// The ordering key.
    pub key: Option<String>,
    /// The reason why the message became a dead letter, such as `out-of-attempts`.
    pub reason: String,
    /// The last error.
    pub error: String,
    /// The first error, if it differs from the last one.
    pub first_error: Option<String>,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The number of deliveries to the consumer. `None` for an event of the outbox.
    pub deliveries: Option<u64>,
    /// The number of replays so far.
    pub replays: u32,
    /// The time of the message's first failure, if that is known.
    #[serde(with = "serde_time")]
    pub first_failed_at: Option<SystemTime>,
    /// The time at which the message became a dead letter.
    #[serde(with = "serde_time")]
    pub dead_at: SystemTime,
    /// The position of the original message in its stream. `None` for an event of the outbox.
    pub origin: Option<StreamPosition>,
    /// The payload's size in bytes.
    pub size: usize,
    /// The id of the publisher's trace: 32 hexadecimal digits. `None` for an event of the outbox, or without a trace.
    pub trace_id: Option<String>,
    /// The id of the latest event that has [announced](outbox_core::Dead) this dead letter.
    pub announcement: Option<Uuid>,
    /// The message's subject and headers, if they can be read.
    #[serde(skip)]
    pub(super) head: Option<Box<WireMessage>>,
}

/// The headers and the payload of a message. Both can contain personal data.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageContent {
    /// The headers.
    pub headers: Headers,
    /// The payload.
    pub payload: Bytes,
    /// The JSON of the last [checkpoint](outbox_core::Context::save_checkpoint) of an unfinished job, by consumer.
    pub checkpoints: BTreeMap<String, String>,
}

impl MessageContent {
    pub(super) const fn new(headers: Headers, payload: Bytes) -> Self {
        Self {
            headers,
            payload,
            checkpoints: BTreeMap::new(),
        }
    }

    /// Returns the content of an event of the outbox. `source` is the service's CloudEvents `source`.
    pub(super) fn of_event(row: OutboxRow, source: &str) -> Self {
        let headers = match wire::outgoing(&row, source) {
            Ok(message) => message.headers,
            // Invalid headers can be the reason why the event was not published, so the operator sees their raw text.
            Err(_) => [("as stored".to_owned(), one_line(&row.headers, 1000))]
                .into_iter()
                .collect(),
        };
        Self::new(headers, row.payload)
    }

    /// Returns the media type of the payload, if a header names it.
    #[must_use]
    pub fn content_type(&self) -> Option<String> {
        content_type(&self.headers)
    }

    /// Returns the payload as text. Returns `None` if the payload is not UTF-8, or if its content type is a binary
    /// format such as Protobuf.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        let is_text = self
            .content_type()
            .is_none_or(|content_type| media_type::is_text(&content_type));
        str::from_utf8(&self.payload).ok().filter(|_| is_text)
    }
}

fn content_type(headers: &Headers) -> Option<String> {
    wire::content_type(headers).map(|content_type| one_line(&content_type, 80))
}

impl fmt::Debug for MessageContent {
    /// Omits the values of the headers, the payload and the checkpoints, because they can contain personal data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageContent")
            .field("headers", &self.headers)
            .finish_non_exhaustive()
    }
}

/// A held event or a consumer's dead letter, with its headers and payload.
pub(crate) enum LoadedMessage {
    Event(HeldRow),
    /// A consumer's dead letter, with its number.
    Letter(u64, DeadLetter),
}

impl LoadedMessage {
    pub(super) fn summary(&self) -> DeadLetterSummary {
        match self {
            Self::Event(row) => of_row(row),
            Self::Letter(number, letter) => of_letter(*number, letter),
        }
    }

    pub(super) const fn payload(&self) -> &Bytes {
        match self {
            Self::Event(held) => &held.row.payload,
            Self::Letter(_, letter) => &letter.message.payload,
        }
    }

    pub(super) fn content_type(&self) -> Option<String> {
        match self {
            Self::Event(held) => content_type(&wire::outgoing(&held.row, "").ok()?.headers),
            Self::Letter(_, letter) => content_type(&letter.message.headers),
        }
    }

    /// Returns the headers and the payload. `source` is the service's CloudEvents `source`, which is needed to build
    /// the headers of a held event.
    pub(super) fn content(self, source: &str) -> MessageContent {
        match self {
            Self::Letter(_, letter) => {
                MessageContent::new(letter.message.headers, letter.message.payload)
            }
            Self::Event(held) => MessageContent::of_event(held.row, source),
        }
    }
}

/// Returns the subject and the headers with which an event is published, or `None` if its row is invalid.
pub(super) fn head_of_row(row: &OutboxRow) -> Option<Box<WireMessage>> {
    wire::outgoing(row, "").ok().as_ref().map(head_of)
}

fn head_of(message: &WireMessage) -> Box<WireMessage> {
    Box::new(WireMessage {
        payload: Bytes::new(),
        ..message.clone()
    })
}

/// Summarises a held event of the outbox.
pub(super) fn of_row(held: &HeldRow) -> DeadLetterSummary {
    DeadLetterSummary {
        id: DeadLetterId::Outbox(held.id),
        consumer: None,
        target: Some(held.target.clone()),
        message_id: Some(held.row.id),
        attempt_id: None,
        event_type: Some(one_line(&held.row.event_type, 200)),
        subject: one_line(&held.row.subject, 200),
        key: held.row.message_key().map(|key| one_line(&key, 200)),
        reason: "not-published".to_owned(),
        error: one_line(held.last_error.as_deref().unwrap_or("unknown"), 1000),
        first_error: held
            .first_error
            .as_deref()
            .filter(|first| Some(*first) != held.last_error.as_deref())
            .map(|error| one_line(error, 1000)),
        attempts: held.attempts,
        deliveries: None,
        replays: 0,
        first_failed_at: Some(held.held_at),
        dead_at: held.changed_at,
        origin: None,
        size: held.row.payload.len(),
        trace_id: None,
        announcement: None,
        head: head_of_row(&held.row),
    }
}

/// Summarises the consumer's dead letter with this number.
pub(super) fn of_letter(number: u64, letter: &DeadLetter) -> DeadLetterSummary {
    let envelope = read::envelope(letter);
    DeadLetterSummary {
        id: DeadLetterId::Consumer(number),
        consumer: Some(one_line(&letter.consumer, 200)),
        target: None,
        message_id: envelope.as_ref().map(|envelope| envelope.id),
        attempt_id: envelope
            .as_ref()
            .map(|envelope| MessageKey::of(envelope).id_in_source()),
        event_type: envelope
            .as_ref()
            .map(|envelope| one_line(&envelope.event_type, 200))
            .filter(|event_type| !event_type.is_empty()),
        subject: one_line(&letter.message.subject, 200),
        trace_id: envelope
            .as_ref()
            .and_then(|envelope| envelope.trace.trace_id())
            .map(str::to_owned),
        key: envelope
            .and_then(|envelope| envelope.key)
            .map(|key| one_line(&key, 200)),
        reason: letter.reason.to_string(),
        error: one_line(&letter.error, 1000),
        first_error: letter
            .first_error
            .as_deref()
            .map(|error| one_line(error, 1000)),
        attempts: letter.attempts,
        deliveries: Some(letter.deliveries),
        replays: letter.replays,
        first_failed_at: letter.first_failed_at,
        dead_at: letter.dead_at,
        origin: Some(letter.origin.clone()),
        size: letter.message.payload.len(),
        announcement: letter
            .message
            .headers
            .get(wire::ANNOUNCEMENT)
            .and_then(|id| id.parse().ok()),
        head: Some(head_of(&letter.message)),
    }
}
