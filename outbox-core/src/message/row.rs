//! An event in the outbox: as it is written, as a relay reads it, and as the broker has confirmed it.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use uuid::Uuid;

use super::headers;

/// A header line with the filter of a subject that has fields. It is for the relay, and is not sent.
pub(crate) const SUBJECT_FILTER: &str = "outbox-subject-filter";

/// An event on its way into the outbox: the columns that the publisher fills.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxRecord {
    /// The message's id.
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The version of the payload's shape.
    pub version: u16,
    /// The subject, already checked.
    pub subject: String,
    /// The ordering key.
    pub key: Option<String>,
    /// Further wire headers, one `name: value` a line.
    pub headers: String,
    /// The payload's bytes.
    pub payload: Bytes,
    /// How long the event is held back; `None` sends it at once.
    pub delay: Option<Duration>,
    /// The name of its timer, already checked.
    pub name: Option<String>,
}

impl OutboxRecord {
    /// A record of version 1 without key, headers and delay; the fields are public.
    pub fn new(
        id: Uuid,
        event_type: impl Into<String>,
        subject: impl Into<String>,
        payload: impl Into<Bytes>,
    ) -> Self {
        Self {
            id,
            event_type: event_type.into(),
            version: 1,
            subject: subject.into(),
            key: None,
            headers: String::new(),
            payload: payload.into(),
            delay: None,
            name: None,
        }
    }
}

impl fmt::Debug for OutboxRecord {
    /// Shows neither headers nor the payload: both can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutboxRecord")
            .field("id", &self.id)
            .field("event_type", &self.event_type)
            .field("version", &self.version)
            .field("payload_len", &self.payload.len())
            .finish_non_exhaustive()
    }
}

/// A row of the outbox, as the relay reads it.
#[derive(Clone, PartialEq, Eq)]
pub struct OutboxRow {
    /// The database's sequence number: the relay's order.
    pub seq: i64,
    /// The message's id.
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The version of the payload's shape, as stored; a row edited by hand can hold anything.
    pub version: i32,
    /// The subject, as stored.
    pub subject: String,
    /// The ordering key.
    pub key: Option<String>,
    /// Further wire headers, one `name: value` a line.
    pub headers: String,
    /// The payload's bytes.
    pub payload: Bytes,
    /// When the row was written, by the database's clock.
    pub occurred_at: SystemTime,
    /// Counted failures before it was held and came back.
    pub attempts: u32,
}

impl fmt::Debug for OutboxRow {
    /// Shows neither headers nor the payload: both can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutboxRow")
            .field("seq", &self.seq)
            .field("id", &self.id)
            .field("event_type", &self.event_type)
            .field("version", &self.version)
            .field("subject", &self.subject)
            .field("payload_len", &self.payload.len())
            .finish_non_exhaustive()
    }
}

impl OutboxRow {
    /// The subject with `*` for its fields. There are few filters, and there can be any number of subjects.
    pub(crate) fn subject_filter(&self) -> &str {
        headers::find_line(&self.headers, SUBJECT_FILTER).unwrap_or(&self.subject)
    }

    /// The approximate size of the row in memory, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.payload.len() + self.headers.len() + self.subject.len() + self.event_type.len() + 200
    }
}

/// A row that the broker acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settled {
    /// Its sequence number.
    pub seq: i64,
    /// Its message id; a row that has the number but not the id is left alone.
    pub id: Uuid,
    /// The stream that stored it.
    pub stream: Arc<str>,
    /// Its sequence in the stream.
    pub stream_seq: u64,
}
