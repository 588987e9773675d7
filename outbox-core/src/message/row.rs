//! Defines the forms of an event in the outbox: as the bus writes it, as the relay reads it, and as the broker confirms it.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use uuid::Uuid;

use super::{headers, percent, saga_address::SagaAddress};

/// The longest ordering key in bytes. A longer key would not fit into its column on every database.
pub(crate) const MAX_KEY: usize = 255;
/// The longest event type in bytes.
pub(crate) const MAX_TYPE: usize = 255;

/// The header that stores a subject's filter, such as `shop.*.orders.placed` for `shop.acme.orders.placed`. Only a
/// subject with values of the event's fields has this header. The relay reads the header, and does not send it.
pub(crate) const SUBJECT_FILTER: &str = "outbox-subject-filter";

/// The header in which the publisher of an event, and the consumer of a dead letter, state the tenant.
pub(crate) const STATED_TENANT: &str = "ce-outboxtenant";
/// The attribute of an event that has a tenant, and an id that another tenant can have chosen, too.
pub(crate) const GIVEN_ID: &str = "givenid";
/// The attribute of an event whose id its handler gives again in a second run.
pub(crate) const DERIVED_ID: &str = "derivedid";

/// The start of the column `headers` of an announcement that has an ordering key. An announcement that has to wait loses
/// the key in its column `ordering_key`, so that it blocks no other event. Its message gets the key from this header.
pub const OWN_KEY_LINE: &str = "ce-partitionkey: ";

/// Returns whether `key` has 1 to [`MAX_KEY`] bytes and no control characters.
pub(crate) fn is_valid_key(key: &str) -> bool {
    (1..=MAX_KEY).contains(&key.len()) && !key.chars().any(char::is_control)
}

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
    /// The subject, which the bus has already validated.
    pub subject: String,
    /// The ordering key.
    pub key: Option<String>,
    /// The headers that have no column, with one `name: value` per line.
    pub headers: String,
    /// The payload's bytes.
    pub payload: Bytes,
    /// The delay until the event is published. `None` means no delay.
    pub delay: Option<Duration>,
    /// The name by which a delayed event can be cancelled or replaced. The bus has already validated the name.
    pub name: Option<String>,
    /// What the store writes with the event, if the event is a request or an outcome that the store keeps track of.
    #[doc(hidden)]
    pub tracking: Option<RequestTracking>,
    /// The publisher has chosen the id, so an earlier event or a cancellation can have it.
    #[doc(hidden)]
    pub has_given_id: bool,
}

/// The change of a request's row that belongs to an event.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestTracking {
    /// The event is a request, which gets a row.
    Opens {
        /// The step's saga. This is `None` for the request of a caller.
        saga: Option<Box<SagaAddress>>,
        /// The stable name of the reply.
        reply_type: &'static str,
    },
    /// The event is the outcome of the request with this row, which a saga has taken. The row is deleted.
    Closes(Uuid),
}

impl OutboxRecord {
    /// Creates a record of version 1 without key, headers and delay.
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
            tracking: None,
            has_given_id: false,
        }
    }

    /// Returns the event's tenant.
    #[doc(hidden)]
    #[must_use]
    pub fn tenant(&self) -> Option<String> {
        headers::find_line(&self.headers, STATED_TENANT).map(percent::decode_or_keep)
    }

    /// Lets the later events of the record's key continue while the relay cannot publish the record.
    pub(crate) fn without_blocking_its_key(mut self) -> Self {
        if let Some(key) = &self.key {
            let line = format!("{OWN_KEY_LINE}{}\n", percent::encode(key));
            self.headers.insert_str(0, &line);
        }
        self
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
    /// The number that the database has assigned to the row. The relay reads rows in the order of these numbers.
    pub seq: i64,
    /// The message's id.
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The version of the payload's shape, as stored. A row that was edited by hand can have an invalid version.
    pub version: i32,
    /// The subject, as stored. A row that was edited by hand can have an invalid subject.
    pub subject: String,
    /// The ordering key.
    pub key: Option<String>,
    /// The headers that have no column, with one `name: value` per line.
    pub headers: String,
    /// The payload's bytes.
    pub payload: Bytes,
    /// When the row was written, by the database's clock.
    pub occurred_at: SystemTime,
    /// The number of failed attempts to publish the row. A row keeps this count while it is held.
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
    /// Returns the subject with `*` for the values of the event's fields, such as `shop.*.orders.placed`. The relay's
    /// limits and status group rows by this filter, because there are few filters and any number of subjects.
    pub(crate) fn subject_filter(&self) -> &str {
        headers::find_line(&self.headers, SUBJECT_FILTER).unwrap_or(&self.subject)
    }

    /// Returns whether the row leaves the order of its key when it has to wait. See [`OWN_KEY_LINE`].
    pub(crate) fn blocks_no_key(&self) -> bool {
        self.headers.starts_with(OWN_KEY_LINE)
    }

    /// Returns the ordering key that the row's message gets. A held announcement has this key only in its headers.
    #[doc(hidden)]
    #[must_use]
    pub fn message_key(&self) -> Option<String> {
        let in_headers = || {
            let first_line = self.headers.lines().next()?;
            first_line.strip_prefix(OWN_KEY_LINE)
        };
        self.key
            .clone()
            .or_else(|| in_headers().map(percent::decode_or_keep))
    }

    /// The approximate size of the row in memory, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.payload.len() + self.headers.len() + self.subject.len() + self.event_type.len() + 200
    }
}

/// A row of the outbox whose message the broker has confirmed, so that the relay can delete the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmedRow {
    /// The row's number in the outbox.
    pub seq: i64,
    /// The row's message id. A row with the same number and another id is not deleted, because the database can reuse numbers.
    pub id: Uuid,
    /// The stream that has stored the message.
    pub stream: Arc<str>,
    /// The message's sequence in the stream.
    pub stream_seq: u64,
}
