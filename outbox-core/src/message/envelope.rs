//! Defines the envelope in which a handler gets a message with its metadata.

use std::{fmt, sync::Arc, time::SystemTime};

use uuid::Uuid;

use super::headers::Headers;

/// A message with its id, its source, its headers and its payload.
///
/// `Envelope<E>` holds a decoded event, `Envelope<Bytes>` the payload's bytes. On the wire it is a
/// CloudEvent in binary mode; the guide's page "Wire format" has the mapping.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Envelope<T> {
    /// The message's id. Usually a UUIDv7. If another program published the message with an id that is not a UUID, this
    /// is a UUIDv5 of its source and id.
    pub id: Uuid,
    /// The event's stable name. Empty if the message is not a CloudEvent.
    pub event_type: String,
    /// The version of the payload's shape.
    pub version: u16,
    /// The subject that the message was published on.
    pub subject: String,
    /// The name of the program that published the message (the CloudEvents `source`). If the message is not a
    /// CloudEvent, its subject.
    pub source: String,
    /// The ordering key. A message that is not a CloudEvent and has no key gets its subject as the key.
    pub key: Option<String>,
    /// When the event's row was written, or when a delayed event was due, by the database's clock. An event of a
    /// schedule has the time of its period. A message of another program has its `ce-time`, or else the time at which
    /// the stream stored it.
    pub occurred_at: SystemTime,
    /// The id that all messages with the same original cause share. The first message has its own id here.
    pub correlation_id: String,
    /// The id of the message whose handler published this one.
    pub causation_id: Option<String>,
    /// The W3C trace context of the publisher.
    pub trace: TraceContext,
    /// The payload's media type.
    pub content_type: String,
    /// The headers that the publisher added.
    pub headers: Headers,
    pub(crate) attributes: Arc<Headers>,
    pub(crate) tenant: Option<Arc<str>>,
    /// The event.
    pub payload: T,
}

impl<T> Envelope<T> {
    /// Creates the envelope of a new message in a unit test.
    pub(crate) fn for_tests(payload: T) -> Self {
        let id = Uuid::now_v7();
        Self {
            id,
            event_type: "test".to_owned(),
            version: 1,
            subject: "test".to_owned(),
            source: "test".to_owned(),
            key: None,
            occurred_at: SystemTime::now(),
            correlation_id: id.to_string(),
            causation_id: None,
            trace: TraceContext::default(),
            content_type: "application/json".to_owned(),
            headers: Headers::new(),
            attributes: Arc::default(),
            tenant: None,
            payload,
        }
    }

    /// Returns a copy of this envelope with another payload.
    pub(crate) fn with_payload<U>(&self, payload: U) -> Envelope<U> {
        Envelope {
            id: self.id,
            event_type: self.event_type.clone(),
            version: self.version,
            subject: self.subject.clone(),
            source: self.source.clone(),
            key: self.key.clone(),
            occurred_at: self.occurred_at,
            correlation_id: self.correlation_id.clone(),
            causation_id: self.causation_id.clone(),
            trace: self.trace.clone(),
            content_type: self.content_type.clone(),
            headers: self.headers.clone(),
            attributes: Arc::clone(&self.attributes),
            tenant: self.tenant.clone(),
            payload,
        }
    }

    /// The message's tenant: the field `tenant` of its subject, or else its header `tenant`.
    /// [`BusBuilder::tenant_name`](struct.BusBuilder.html#method.tenant_name) chooses another name.
    pub fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    /// An [attribute](https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/spec.md#context-attributes) of the
    /// CloudEvent, as its publisher has set it: `id`, `subject`, `dataschema`, an extension, or any other. Names are in lower
    /// case, without `ce-`.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name)
    }

    /// The names and values of all attributes. A message that is not a CloudEvent has none.
    pub fn attributes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.attributes.iter()
    }

    /// Returns the number of handlers in a row that have each published the next event, up to this one. A delay starts
    /// the count again. The first hop needs no attribute, because the causation id shows it.
    pub(crate) fn hop_count(&self) -> u32 {
        if self.causation_id.is_none() {
            return 0;
        }
        let count = self.attribute("hopcount");
        count.and_then(|count| count.parse().ok()).unwrap_or(1)
    }

    /// Replaces the payload.
    pub fn map<U>(self, f: impl FnOnce(T) -> U) -> Envelope<U> {
        let Self {
            id,
            event_type,
            version,
            subject,
            source,
            key,
            occurred_at,
            correlation_id,
            causation_id,
            trace,
            content_type,
            headers,
            attributes,
            tenant,
            payload,
        } = self;
        Envelope {
            id,
            event_type,
            version,
            subject,
            source,
            key,
            occurred_at,
            correlation_id,
            causation_id,
            trace,
            content_type,
            headers,
            attributes,
            tenant,
            payload: f(payload),
        }
    }
}

impl<T> fmt::Debug for Envelope<T> {
    /// Shows neither header values nor the payload: both can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Envelope")
            .field("id", &self.id)
            .field("event_type", &self.event_type)
            .field("version", &self.version)
            .field("subject", &self.subject)
            .field("source", &self.source)
            .field("headers", &self.headers)
            .finish_non_exhaustive()
    }
}

/// A W3C trace context (<https://www.w3.org/TR/trace-context/>) as text. outbox passes it on without reading it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceContext {
    /// The `traceparent` header.
    pub traceparent: Option<String>,
    /// The `tracestate` header.
    pub tracestate: Option<String>,
    /// The [`baggage`](https://www.w3.org/TR/baggage/) header.
    pub baggage: Option<String>,
}

impl TraceContext {
    /// A context from the two header values.
    #[must_use]
    pub const fn new(traceparent: Option<String>, tracestate: Option<String>) -> Self {
        Self {
            traceparent,
            tracestate,
            baggage: None,
        }
    }

    /// The second field of `traceparent`, if it has 32 hexadecimal digits. See <https://www.w3.org/TR/trace-context/#trace-id>.
    #[must_use]
    pub fn trace_id(&self) -> Option<&str> {
        let id = self.traceparent.as_deref()?.split('-').nth(1)?;
        (id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
    }

    /// Returns whether both headers are missing.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.traceparent.is_none() && self.tracestate.is_none()
    }
}
