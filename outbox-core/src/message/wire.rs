//! Writes and reads messages in their wire format: CloudEvents 1.0 in binary mode over NATS headers.
//!
//! | header | value | written |
//! |---|---|---|
//! | `ce-specversion` | `1.0` | always |
//! | `ce-id` | the message's id, a UUID | always |
//! | `ce-source` | who published it | always |
//! | `ce-type` | the event's stable name | always |
//! | `ce-time` | when its row was written or, if delayed, due; RFC 3339 in UTC | always |
//! | `ce-datacontenttype` | the payload's media type | always |
//! | `ce-eventversion` | the version of the payload's shape | above 1 |
//! | `ce-partitionkey` | the ordering key | if it has one |
//! | `ce-correlationid` | the id that all messages with the same original cause share | unless it is the message's own id |
//! | `ce-causationid` | the id of the message whose handler published it | in handlers |
//! | `ce-hopcount` | the number of handlers in a row that have led to it, without a delay | from 2 |
//! | `ce-traceparent`, `ce-tracestate`, `ce-baggage` | the W3C trace context and baggage of the publisher | if known |
//! | `traceparent`, `tracestate`, `baggage` | the same values, where other programs look for them | if known |
//! | `ce-replyto` | the asker: a service, or the address of a saga | on a request of `Bus::request`, and on a step |
//! | `ce-deadsubject` | the subject of the request's failure | on a request with the option `dead_subject` |
//! | `ce-inreplyto` | the asker, a slash, and the request's id | on the reply or the failure of a request |
//! | `ce-sagadeadline` | the address of a saga: its service, name and key, joined by blanks | on a deadline |
//! | `ce-aftercancellation` | the id of the latest cancellation of `ce-id`, which does not apply to this message | if that id was cancelled before |
//! | `ce-outboxtenant` | the event's tenant, for code that knows neither the event's type nor the bus's settings | if it has one |
//! | `Nats-Msg-Id` | `ce-source`, `ce-type`, a hash of tenant and payload, and `ce-id`, joined by `/`, for the duplicate window | on JetStream |
//! | any other | the publisher's own headers, untouched | if added |
//!
//! The values of `ce-` headers are percent-encoded. Their names are written in lower case and read in any case.
//! The payload is the body, byte for byte.

use std::{cmp::Ordering, sync::Arc, time::SystemTime};

use bytes::Bytes;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use uuid::Uuid;

use super::{
    codec::{Codec, CodecFailure},
    envelope::{Envelope, TraceContext},
    event::IntegrationEvent,
    headers::{self, Headers},
    media_type::{self, JSON, essence},
    percent,
    row::{MAX_KEY, MAX_TYPE, OutboxRow, STATED_TENANT, SUBJECT_FILTER, is_valid_key},
    wire_message::{ORDERING_KEY, SPEC_VERSION, WireMessage},
};
use crate::error::DecodeError;

pub(crate) const CONTENT_TYPE: &str = "content-type";
/// The only header of a message whose original headers a broker's adapter could not read. The value is the original headers
/// in base64.
pub const RAW_HEADERS: &str = "outbox-raw-headers";

/// The header that marks a message to which neither its publisher nor its broker gave an id. The inbox can recognise
/// copies of such a message only if the handler derives an id with `#[handler(id = ..)]`.
pub(crate) const NO_ID: &str = "outbox-no-id";

/// The header of a dead letter that has the id of the letter's [announcement](crate::Dead).
pub const ANNOUNCEMENT: &str = "outbox-announcement";

/// The header of a dead letter that has the address of the saga for which the consumer has taken the message.
pub(crate) const SAGA: &str = "outbox-saga";

/// The header of an event that a relay has published again, with the sequence at which its stream had lost it.
#[doc(hidden)]
pub const LOST_SEQUENCE: &str = "ce-lostsequence";
/// The header of a message whose id was cancelled before it was published. The value is the id of that cancellation.
pub const AFTER_CANCELLATION: &str = "ce-aftercancellation";

pub(crate) const DATA_CONTENT_TYPE: &str = "ce-datacontenttype";
pub(crate) const CORRELATION_ID: &str = "ce-correlationid";
pub(crate) const CAUSATION_ID: &str = "ce-causationid";
pub(crate) const HOP_COUNT: &str = "ce-hopcount";
pub(crate) const TRACEPARENT: &str = "ce-traceparent";
pub(crate) const TRACESTATE: &str = "ce-tracestate";
pub(crate) const BAGGAGE: &str = "ce-baggage";
pub(crate) const SOURCE: &str = "ce-source";

/// The CloudEvents attributes of the trace context, each with its header in <https://www.w3.org/TR/trace-context/>.
const W3C_TRACE_HEADERS: [(&str, &str); 3] = [
    (TRACEPARENT, "traceparent"),
    (TRACESTATE, "tracestate"),
    (BAGGAGE, "baggage"),
];

/// Reads the payload of a message as the event `E`, if the message has the content type of its codec.
///
/// # Errors
///
/// [`DecodeErrorKind::ContentType`](crate::error::DecodeErrorKind::ContentType), or as [`decode_payload`].
pub fn decode_event<E: IntegrationEvent>(message: &Envelope<Bytes>) -> Result<E, DecodeError> {
    let version = message.version;
    let found = &message.content_type;
    let expected = E::content_type(version);
    // The content type of a newer version is not checked, because that version can have another codec. Such a message
    // must fail with `NewerVersion` instead, so that it waits until a release of the service that knows the version is
    // deployed.
    if version <= E::VERSION && !found.is_empty() && !media_type::is_same(found, expected) {
        let found: String = media_type::format(found).chars().take(80).collect();
        return Err(DecodeError::content_type(
            E::TYPE,
            version,
            &found,
            expected,
        ));
    }
    decode_payload(version, &message.payload)
}

/// Reads `payload` as version `version` of the event `E`. An older version is converted with `E::upcast`.
///
/// # Errors
///
/// [`DecodeError`]: the payload does not decode, or the version is not known to `E`. A version
/// above [`IntegrationEvent::VERSION`] has the kind `NewerVersion`.
pub fn decode_payload<E: IntegrationEvent>(version: u16, payload: &[u8]) -> Result<E, DecodeError> {
    match version.cmp(&E::VERSION) {
        Ordering::Equal => E::Codec::decode(payload).map_err(|error| match error.0 {
            CodecFailure::Json(error) => DecodeError::payload(E::TYPE, version, &error),
            CodecFailure::Text(reason) => DecodeError::unreadable(E::TYPE, version, &reason),
        }),
        Ordering::Less => E::upcast(version, payload),
        Ordering::Greater => Err(DecodeError::newer_version(E::TYPE, version, E::VERSION)),
    }
}

/// Returns the versions that an event's type can read, each with its content type. The newest is last.
#[must_use]
pub fn readable_versions<E: IntegrationEvent>() -> Vec<(u16, &'static str)> {
    let is_unknown =
        |error: DecodeError| error.kind() == crate::error::DecodeErrorKind::UnknownVersion;
    let older = (1..E::VERSION).filter(|version| !E::upcast(*version, &[]).is_err_and(is_unknown));
    let versions = older.chain([E::VERSION]);
    versions
        .map(|version| (version, E::content_type(version)))
        .collect()
}

/// Converts a row of the outbox into a message.
///
/// # Errors
///
/// The row has a subject, key or header that must not reach the broker. Rows that were
/// written by [`Bus`](crate::Bus) are always valid. Rows that were written with SQL may not be.
pub fn outgoing(row: &OutboxRow, default_source: &str) -> Result<WireMessage, DecodeError> {
    check_row(row)?;
    let mut out = Headers::with_capacity(12);
    out.append(SPEC_VERSION, "1.0");
    out.append("ce-id", row.id.to_string());
    out.append("ce-type", percent::encode(&row.event_type).into_owned());
    let time = rfc3339(row.occurred_at)
        .ok_or_else(|| DecodeError::headers("the row's time is out of range"))?;
    out.append("ce-time", time);
    if headers::find_line(&row.headers, DATA_CONTENT_TYPE).is_none() {
        out.append(DATA_CONTENT_TYPE, JSON);
    }
    if row.version != 1 {
        out.append("ce-eventversion", row.version.to_string());
    }
    if let Some(key) = row.key.as_ref().filter(|_| !row.blocks_no_key()) {
        out.append(ORDERING_KEY, percent::encode(key).into_owned());
    }
    let mut has_source = false;
    for line in headers::parse_lines(&row.headers) {
        let (name, value) = line.map_err(|number| {
            DecodeError::headers(format!("line {number} of the row's headers is not `name: value`, with a blank after the colon"))
        })?;
        if !is_allowed_in_row(name, value) {
            return Err(DecodeError::headers(
                "a line of the row's headers has a name or value that is not allowed",
            ));
        }
        has_source |= name == SOURCE;
        if name != SUBJECT_FILTER {
            out.append(name.to_owned(), value.to_owned());
        }
    }
    if !has_source {
        out.append(SOURCE, percent::encode(default_source).into_owned());
    }
    let mut message = WireMessage {
        id: Some(row.id),
        subject: row.subject.clone(),
        headers: out,
        payload: row.payload.clone(),
    };
    add_w3c_trace(&mut message);
    Ok(message)
}

/// Repeats the trace context in the headers that OpenTelemetry's propagators read, unless the publisher has set them.
fn add_w3c_trace(message: &mut WireMessage) {
    if header(message, "traceparent").is_some() {
        return;
    }
    for (attribute_name, name) in W3C_TRACE_HEADERS {
        if let Ok(Some(value)) = attribute(message, attribute_name)
            && is_allowed_in_row(name, &value)
            && header(message, name).is_none()
        {
            message.headers.append(name, value);
        }
    }
}

/// Returns the most bytes that [`add_w3c_trace`] adds to the message of a row with these headers.
pub(crate) fn w3c_trace_size(row_headers: &str) -> usize {
    let size = |(attribute_name, _): &(&str, &str)| {
        // A line has four bytes of separators. The header's name lacks the prefix `ce-`, which has three bytes.
        let value = headers::find_line(row_headers, attribute_name)?;
        Some(attribute_name.len() + value.len() + 1)
    };
    W3C_TRACE_HEADERS.iter().filter_map(size).sum()
}

fn check_row(row: &OutboxRow) -> Result<(), DecodeError> {
    super::subject::validate(&row.subject)
        .map_err(|error| DecodeError::headers(error.to_string()))?;
    if row.event_type.is_empty() {
        return Err(DecodeError::headers("the row has no event type"));
    }
    // Only MySQL limits the length of this column.
    if row.event_type.len() > MAX_TYPE {
        return Err(DecodeError::headers(format!(
            "the row's event type is longer than {MAX_TYPE} bytes"
        )));
    }
    if !row.key.as_deref().is_none_or(is_valid_key) {
        return Err(DecodeError::headers(format!(
            "the row's ordering key must be NULL, or 1 to {MAX_KEY} bytes of UTF-8 without control characters"
        )));
    }
    if row.headers.starts_with(['{', '[']) {
        return Err(DecodeError::headers(
            "the row's headers are JSON, and must have one `name: value` per line",
        ));
    }
    if row.version < 1 || row.version > i32::from(u16::MAX) {
        return Err(DecodeError::headers(format!(
            "the row's event version {} is not allowed",
            row.version
        )));
    }
    Ok(())
}

/// Returns whether a header of a row may be sent. A header that begins with `Nats-` is refused, because the NATS server
/// would take it as an instruction.
fn is_allowed_in_row(name: &str, value: &str) -> bool {
    let is_for_nats = name
        .get(..5)
        .is_some_and(|prefix| prefix.eq_ignore_ascii_case("nats-"));
    headers::is_valid_name(name) && !value.chars().any(char::is_control) && !is_for_nats
}

pub(crate) fn rfc3339(time: SystemTime) -> Option<String> {
    utc(time)?.format(&Rfc3339).ok()
}

/// Converts a time to UTC. Returns `None` after the year 9999, where the `From` conversion of the crate `time` would panic.
fn utc(time: SystemTime) -> Option<OffsetDateTime> {
    let epoch = OffsetDateTime::UNIX_EPOCH;
    match time.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) => epoch.checked_add(since.try_into().ok()?),
        Err(before) => epoch.checked_sub(before.duration().try_into().ok()?),
    }
}

/// Reads the envelope of a message. A message of another program must have passed
/// [`normalize`](crate::message::foreign::normalize).
///
/// # Errors
///
/// [`DecodeErrorKind::Headers`](crate::error::DecodeErrorKind::Headers), naming the header that is
/// missing, doubled or unreadable.
pub fn incoming(
    message: &WireMessage,
    stored_at: SystemTime,
) -> Result<Envelope<Bytes>, DecodeError> {
    if header(message, SPEC_VERSION).is_none() {
        return plain_envelope(message, stored_at);
    }
    let required = |name: &str| {
        attribute(message, name)?.ok_or_else(|| {
            DecodeError::headers(format!(
                "the message has no `{name}` header, so it is not a CloudEvent in binary mode"
            ))
        })
    };
    let spec = required(SPEC_VERSION)?;
    if !spec.starts_with("1.") {
        return Err(DecodeError::headers(
            "the message's `ce-specversion` is not 1.x",
        ));
    }
    let foreign_id = required("ce-id")?;
    if foreign_id.is_empty() {
        return Err(DecodeError::headers("the message's `ce-id` is empty"));
    }
    let source = required(SOURCE)?;
    let event_type = required("ce-type")?;
    let id = message_id(&source, &foreign_id);
    let version = event_version(message)?;
    let occurred_at = event_time(message)?.unwrap_or(stored_at);
    Ok(Envelope {
        id,
        event_type,
        version,
        subject: message.subject.clone(),
        key: ordering_key(message)?,
        attributes: Arc::new(attributes(message)),
        tenant: stated_tenant(&message.headers).map(Arc::from),
        occurred_at,
        correlation_id: attribute(message, CORRELATION_ID)?.unwrap_or_else(|| id.to_string()),
        causation_id: attribute(message, CAUSATION_ID)?,
        trace: trace(message)?,
        content_type: attribute(message, DATA_CONTENT_TYPE)?
            .unwrap_or_else(|| header(message, CONTENT_TYPE).unwrap_or(JSON).to_owned()),
        headers: own_headers(message),
        source,
        payload: message.payload.clone(),
    })
}

/// Returns the tenant that a message's publisher, or the consumer of a dead letter, has stated.
#[doc(hidden)]
#[must_use]
pub fn stated_tenant(headers: &Headers) -> Option<String> {
    headers.get(STATED_TENANT).map(percent::decode_or_keep)
}

/// Works like [`stated_tenant`] for the column `headers` of a row.
#[doc(hidden)]
#[must_use]
pub fn stated_tenant_of_row(lines: &str) -> Option<String> {
    headers::find_line(lines, STATED_TENANT).map(percent::decode_or_keep)
}

/// Replaces the [stated tenant](stated_tenant).
#[doc(hidden)]
pub fn state_tenant(headers: &mut Headers, tenant: Option<&str>) {
    match tenant {
        Some(tenant) => headers.replace(STATED_TENANT, percent::encode(tenant).into_owned()),
        None => headers.remove(STATED_TENANT),
    }
}

/// Returns the tenant of a message: the token of `subject` at the index `token`, or else the header `name`.
pub(crate) fn tenant<'a>(
    subject: &'a str,
    token: Option<usize>,
    headers: &'a Headers,
    name: &str,
) -> Option<&'a str> {
    let in_subject = token.and_then(|index| subject.split('.').nth(index));
    in_subject
        .or_else(|| headers.find(name))
        .filter(|tenant| !tenant.is_empty())
}

/// Returns the type of a message. The result is empty if the message is no CloudEvent, or its type cannot be read.
#[must_use]
pub fn event_type(message: &WireMessage) -> String {
    let event_type = attribute(message, "ce-type").ok().flatten();
    event_type.unwrap_or_default()
}

/// Returns the version of a message's payload.
///
/// # Errors
///
/// The header `ce-eventversion` is doubled, or is not a number from 1 to 65535.
pub fn event_version(message: &WireMessage) -> Result<u16, DecodeError> {
    let Some(text) = attribute(message, "ce-eventversion")? else {
        return Ok(1);
    };
    match text.parse::<u16>() {
        Ok(version) if version > 0 => Ok(version),
        _ => Err(DecodeError::headers(
            "the message's `ce-eventversion` is not a number from 1 to 65535",
        )),
    }
}

fn event_time(message: &WireMessage) -> Result<Option<SystemTime>, DecodeError> {
    let Some(text) = attribute(message, "ce-time")? else {
        return Ok(None);
    };
    match OffsetDateTime::parse(&text, &Rfc3339) {
        Ok(time) => Ok(Some(time.into())),
        Err(_) => Err(DecodeError::headers(
            "the message's `ce-time` is not an RFC 3339 time",
        )),
    }
}

/// Reads the envelope of a message that is not a CloudEvent. The id of such a message is unique only within its subject, so
/// the subject serves as its source.
fn plain_envelope(
    message: &WireMessage,
    stored_at: SystemTime,
) -> Result<Envelope<Bytes>, DecodeError> {
    if header(message, RAW_HEADERS).is_some() {
        return Err(DecodeError::headers(
            "the message's subject or headers are not valid UTF-8",
        ));
    }
    let content_type = header(message, CONTENT_TYPE).unwrap_or("application/octet-stream");
    if claims_structured_mode(message) {
        return Err(DecodeError::headers(
            "the message is not a valid CloudEvent in structured mode: its body must be a JSON object with the strings \
             `specversion`, `id`, `source` and `type`, `data_base64` must be base64, and the attributes must fit into 60 KiB",
        ));
    }
    let id = message
        .id
        .ok_or_else(|| DecodeError::headers("the message is not a CloudEvent, and has no id"))?;
    Ok(Envelope {
        id,
        event_type: String::new(),
        version: 1,
        subject: message.subject.clone(),
        source: message.subject.clone(),
        key: ordering_key(message)?,
        attributes: Arc::default(),
        tenant: stated_tenant(&message.headers).map(Arc::from),
        occurred_at: stored_at,
        correlation_id: id.to_string(),
        causation_id: None,
        trace: trace(message)?,
        content_type: content_type.to_owned(),
        headers: own_headers(message),
        payload: message.payload.clone(),
    })
}

/// Returns the ordering key of a message, for its handler and for its queue. Without `ce-partitionkey`, the key of a message
/// that is not a CloudEvent is its subject.
///
/// # Errors
///
/// The header has two different values.
pub fn ordering_key(message: &WireMessage) -> Result<Option<String>, DecodeError> {
    if let Some(key) = unique_header(message, ORDERING_KEY)? {
        return Ok(Some(percent::decode_or_keep(key)));
    }
    if header(message, SPEC_VERSION).is_some() {
        return Ok(None);
    }
    // The subject serves as the key, but is never copied into a `ce-partitionkey` header. The extra header could make
    // the message's dead letter too large for the broker.
    Ok(Some(message.subject.clone()))
}

/// Returns all attributes of a CloudEvent, with names in lower case and without the prefix `ce-`.
fn attributes(message: &WireMessage) -> Headers {
    let attribute = |(name, value): (&str, &str)| {
        if name.eq_ignore_ascii_case(CONTENT_TYPE) && header(message, DATA_CONTENT_TYPE).is_none() {
            return Some(("datacontenttype".to_owned(), value.to_owned()));
        }
        let (_, name) = name
            .split_at_checked(3)
            .filter(|(prefix, _)| prefix.eq_ignore_ascii_case("ce-"))?;
        Some((name.to_ascii_lowercase(), percent::decode_or_keep(value)))
    };
    message.headers.iter().filter_map(attribute).collect()
}

/// Returns whether the content type says that the body is a whole CloudEvent.
pub(crate) fn claims_structured_mode(message: &WireMessage) -> bool {
    header(message, CONTENT_TYPE)
        .is_some_and(|value| essence(value) == "application/cloudevents+json")
}

/// Reads the trace context from the CloudEvents attributes, or else from the W3C headers that OpenTelemetry's libraries add.
fn trace(message: &WireMessage) -> Result<TraceContext, DecodeError> {
    let w3c = |name| header(message, name).map(str::to_owned);
    let mut trace = match attribute(message, TRACEPARENT)? {
        Some(parent) => TraceContext::new(Some(parent), attribute(message, TRACESTATE)?),
        None => TraceContext::new(w3c("traceparent"), w3c("tracestate")),
    };
    trace.baggage = attribute(message, BAGGAGE)?.or_else(|| w3c("baggage"));
    Ok(trace)
}

/// Returns the publisher's headers, which belong neither to CloudEvents nor to NATS.
#[must_use]
pub fn own_headers(message: &WireMessage) -> Headers {
    // The bindings for Kafka and AMQP send the attribute `datacontenttype` as `content-type`.
    let is_attribute = |name: &str| {
        name.starts_with("ce-")
            || name == CONTENT_TYPE
                && header(message, SPEC_VERSION).is_some()
                && header(message, DATA_CONTENT_TYPE).is_none()
    };
    let is_own = |name: &str| {
        let lower = name.to_ascii_lowercase();
        !(is_attribute(&lower)
            || lower.starts_with("nats-")
            || lower == NO_ID
            || lower == ANNOUNCEMENT
            || lower == super::request::ANSWERS
            || lower == SAGA)
    };
    let repeats_trace = |name: &str, value: &str| {
        W3C_TRACE_HEADERS.iter().any(|&(attribute_name, w3c_name)| {
            name == w3c_name
                && attribute(message, attribute_name)
                    .is_ok_and(|found| found.as_deref() == Some(value))
        })
    };
    let own = message
        .headers
        .iter()
        .filter(|(name, value)| is_own(name) && !repeats_trace(name, value));
    own.map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the first value of a header. The name is compared without case.
pub(crate) fn header<'a>(message: &'a WireMessage, name: &str) -> Option<&'a str> {
    message.headers.find(name)
}

/// Returns the message id of a CloudEvent. An `id` that is a UUID is used unchanged. Any other `id` is unique only within its
/// source, so the result is a UUIDv5 of both.
#[must_use]
pub fn message_id(source: &str, id: &str) -> Uuid {
    Uuid::try_parse(id).unwrap_or_else(|_| {
        let namespace = Uuid::new_v5(&Uuid::NAMESPACE_URL, source.as_bytes());
        Uuid::new_v5(&namespace, id.as_bytes())
    })
}

/// Returns the raw value of a header, or an error if the header has two different values. The name is compared without case.
fn unique_header<'a>(message: &'a WireMessage, name: &str) -> Result<Option<&'a str>, DecodeError> {
    let mut found = None;
    for (key, value) in message.headers.iter() {
        if key.eq_ignore_ascii_case(name) {
            match found {
                Some(other) if other != value => {
                    return Err(DecodeError::headers(format!(
                        "the message has two different `{name}` headers"
                    )));
                }
                _ => found = Some(value),
            }
        }
    }
    Ok(found)
}

fn attribute(message: &WireMessage, name: &str) -> Result<Option<String>, DecodeError> {
    unique_header(message, name)?
        .map(|value| percent::decode(name, value))
        .transpose()
}

/// Returns the media type of a payload, if a header names it.
#[must_use]
pub fn content_type(headers: &Headers) -> Option<String> {
    let find = |wanted: &str| {
        let mut headers = headers.iter();
        headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted))
    };
    let (_, value) = find(DATA_CONTENT_TYPE).or_else(|| find(CONTENT_TYPE))?;
    Some(media_type::format(value))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn row() -> OutboxRow {
        OutboxRow {
            seq: 1,
            id: Uuid::now_v7(),
            event_type: "a.b".into(),
            version: 1,
            subject: "a.b".into(),
            key: Some("k 🦀\u{2028}".into()),
            headers: "tenant: acme\nce-correlationid: c%20d\n".into(),
            payload: Bytes::from_static(b"{}"),
            occurred_at: SystemTime::UNIX_EPOCH,
            attempts: 0,
        }
    }

    #[test]
    fn what_goes_out_comes_in() {
        let row = row();
        let message = outgoing(&row, "svc").unwrap();
        assert!(
            message
                .headers
                .iter()
                .all(|(name, value)| !name.starts_with("ce-") || value.is_ascii())
        );
        let envelope = incoming(&message, SystemTime::now()).unwrap();
        assert_eq!(envelope.id, row.id);
        assert_eq!(envelope.key, row.key);
        assert_eq!(envelope.version, 1);
        assert_eq!(envelope.source, "svc");
        assert_eq!(envelope.correlation_id, "c d");
        assert_eq!(envelope.headers.get("tenant"), Some("acme"));
        assert_eq!(envelope.headers.len(), 1);
        assert_eq!(envelope.occurred_at, SystemTime::UNIX_EPOCH);
    }

    #[test]
    fn a_row_edited_by_hand_is_refused_by_name() {
        for edit in [
            |row: &mut OutboxRow| row.subject = "a b".into(),
            |row: &mut OutboxRow| row.subject = String::new(),
            |row: &mut OutboxRow| row.event_type = String::new(),
            |row: &mut OutboxRow| row.version = -1,
            |row: &mut OutboxRow| row.headers = "nothing".into(),
            |row: &mut OutboxRow| row.headers = "Nats-TTL: 1\n".into(),
            |row: &mut OutboxRow| row.headers = "a: b\r\n".into(),
            |row: &mut OutboxRow| row.occurred_at += Duration::from_hours(24 * 366 * 9000),
        ] {
            let mut row = row();
            edit(&mut row);
            // `lines()` strips a carriage return, so a row with one is still valid.
            let carriage_return = row.headers.contains('\r');
            assert_eq!(outgoing(&row, "svc").is_err(), !carriage_return, "{row:?}");
        }
    }

    #[test]
    fn foreign_ids_depend_on_source_and_id() {
        assert_ne!(message_id("a", "1"), message_id("b", "1"));
        assert_eq!(message_id("a", "1"), message_id("a", "1"));
        let uuid = Uuid::now_v7();
        assert_eq!(message_id("a", &uuid.to_string()), uuid);
    }

    /// If an empty id were accepted, the inbox would drop all later messages with an empty id as copies of the first.
    #[test]
    fn a_message_without_an_id_is_refused() {
        let complete = outgoing(&row(), "svc").unwrap();
        for id in [None, Some("")] {
            let mut message = complete.clone();
            message.headers = Headers::new();
            for (name, value) in complete.headers.iter().filter(|(name, _)| *name != "ce-id") {
                message.headers.append(name.to_owned(), value.to_owned());
            }
            if let Some(id) = id {
                message.headers.append("ce-id", id);
            }
            let error = incoming(&message, SystemTime::now()).unwrap_err();
            assert!(error.to_string().contains("ce-id"), "{error}");
        }
    }

    #[test]
    fn contradicting_headers_are_refused() {
        let mut message = outgoing(&row(), "svc").unwrap();
        message.headers.append("Ce-Id", "other");
        let error = incoming(&message, SystemTime::now()).unwrap_err();
        assert!(
            error.to_string().contains("two different `ce-id`"),
            "{error}"
        );
    }
}
