//! This module converts between messages and records, by the Kafka binding of CloudEvents.

use std::panic::{AssertUnwindSafe, catch_unwind};

use outbox_core::{
    Bytes, binding,
    broker::{SourceSpec, WireMessage},
    foreign, subject,
};
use rdkafka::message::{BorrowedMessage, Header, Headers, Message, OwnedHeaders};
use uuid::Uuid;

/// The header that has the subject, in a topic with several subjects.
const SUBJECT: &str = "outbox-subject";
const TYPE: &str = "ce_type";
const KEY: &str = "ce-partitionkey";
/// The token that stands for an unknown value of a field in a subject.
const UNKNOWN_TOKEN: &str = "_";

/// Whether a topic carries one subject or several.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicUse {
    /// The topic's name is the subject.
    OneSubject,
    /// The topic carries several subjects, so each record needs its subject in a header.
    SeveralSubjects,
}

/// Returns the headers of a message's record.
pub(super) fn headers(message: &WireMessage, topic_use: TopicUse) -> OwnedHeaders {
    let subject = (topic_use == TopicUse::SeveralSubjects)
        .then(|| (SUBJECT.into(), message.subject.as_str().into()));
    let exported = binding::export(message, "ce_").filter(|(name, _)| name != SUBJECT);
    let mut headers = OwnedHeaders::new();
    for (name, value) in exported.chain(subject) {
        headers = headers.insert(Header {
            key: &name,
            value: Some(&*value),
        });
    }
    headers
}

/// A record that is not for a consumer.
pub(super) enum SkippedRecord {
    /// The consumer does not subscribe to the record's subject. The type is empty if the record has no such header.
    OtherSubject { event_type: String, subject: String },
    /// The record is a CloudEvent without a subject, and no handler takes this type.
    OtherType(String),
    /// The record has no subject, and is no CloudEvent.
    Anonymous,
}

/// Converts a record into a message, if the record is for the consumer `spec`.
pub(super) fn message(
    record: &BorrowedMessage<'_>,
    spec: &SourceSpec,
) -> Result<WireMessage, SkippedRecord> {
    let mut subject_header = None;
    let mut pairs = Vec::new();
    if let Some(headers) = record.headers() {
        // rdkafka panics at a name that is not UTF-8. Such a header must not stop the partition.
        let get = |index| catch_unwind(AssertUnwindSafe(|| headers.try_get(index))).ok()?;
        for Header { key, value } in (0..headers.count()).filter_map(get) {
            match (key, value) {
                (SUBJECT, Some(value)) => subject_header = str::from_utf8(value).ok(),
                (_, Some(value)) => {
                    if key == TYPE {
                        subject_header = subject_header
                            .filter(|subject| fits_type(subject, value, &pairs, spec));
                    }
                    pairs.push((key, value));
                }
                // A header without a value is dropped. Debezium sends such a header for a column that is NULL.
                (_, None) => {}
            }
        }
    }
    let subject_header = subject_header.filter(|header| subject::validate(header).is_ok());
    let subject = choose_subject(subject_header, record.topic(), &spec.subjects);
    if let (None, Some(subject)) = (subject, subject_header) {
        let event_type = pairs.iter().rfind(|(name, _)| *name == TYPE);
        let event_type = event_type.map(|(_, value)| String::from_utf8_lossy(value));
        return Err(SkippedRecord::OtherSubject {
            event_type: event_type.unwrap_or_default().into_owned(),
            subject: subject.to_owned(),
        });
    }

    let mut headers = binding::import(pairs.iter().copied());
    if let Some(key) = record.key().filter(|key| !key.is_empty())
        && headers.get(KEY).is_none()
    {
        headers = binding::import(pairs.into_iter().chain([(KEY, key)]));
    }
    let is_plain = headers.get("ce-specversion").is_none();
    let mut message = WireMessage {
        id: is_plain.then(|| position_id(record)),
        subject: subject.unwrap_or_default().to_owned(),
        headers,
        // A tombstone has no value.
        payload: Bytes::copy_from_slice(record.payload().unwrap_or_default()),
    };
    // Other programs do not know the header with the subject, so their CloudEvents find a handler by their type.
    if subject.is_none() {
        let event_type = foreign::event_type(&message).ok_or(SkippedRecord::Anonymous)?;
        message.subject =
            subject_of_type(&event_type, spec).ok_or(SkippedRecord::OtherType(event_type))?;
    }
    Ok(message)
}

/// Returns whether a `subject` that comes before the header `event_type` belongs to that event. Kafka Streams copies the headers
/// of its input to its output, and appends those of the new event. `earlier` has the headers before the type.
fn fits_type(
    subject: &str,
    event_type: &[u8],
    earlier: &[(&str, &[u8])],
    spec: &SourceSpec,
) -> bool {
    let has_changed = earlier
        .iter()
        .any(|(name, value)| *name == TYPE && *value != event_type);
    let filter = spec
        .subjects_by_type
        .get(&*String::from_utf8_lossy(event_type));
    !has_changed && filter.is_none_or(|filter| subject::matches(filter, subject))
}

/// Returns the subject under which the consumer gets a record: the record's header, or otherwise the name of its topic.
/// Returns `None` if the consumer subscribes to neither.
fn choose_subject<'a>(
    header: Option<&'a str>,
    topic: &'a str,
    filters: &[String],
) -> Option<&'a str> {
    match header {
        Some(subject) if is_among(filters, subject) => Some(subject),
        // A consumer whose subject is the name of a topic gets all records of the topic, also those with another subject.
        Some(_) => filters
            .iter()
            .any(|filter| filter == topic)
            .then_some(topic),
        None => is_among(filters, topic).then_some(topic),
    }
}

/// Returns the subject of a CloudEvent that has none, or `None` if the consumer has no handler for its type. Each
/// wildcard in the handler's subject becomes [`UNKNOWN_TOKEN`].
pub(super) fn subject_of_type(event_type: &str, spec: &SourceSpec) -> Option<String> {
    let Some(filter) = spec.subjects_by_type.get(event_type) else {
        // By default, the type of an event is its subject. The consumer can subscribe to it for a build that no longer
        // runs.
        let is_subscribed = spec.subjects.iter().any(|filter| filter == event_type);
        return (is_subscribed && subject::validate(event_type).is_ok())
            .then(|| event_type.to_owned());
    };
    let tokens = filter.split('.').map(|token| match token {
        "*" | ">" => UNKNOWN_TOKEN,
        literal => literal,
    });
    Some(Vec::from_iter(tokens).join("."))
}

fn is_among(filters: &[String], subject: &str) -> bool {
    filters
        .iter()
        .any(|filter| subject::matches(filter, subject))
}

/// Derives an id from the record's position, for a record that is not a CloudEvent. The id includes the timestamp, because a
/// topic that is created again uses the same offsets for other records.
fn position_id(record: &BorrowedMessage<'_>) -> Uuid {
    let topic = record.topic();
    let partition = record.partition();
    let offset = record.offset();
    let millis = record.timestamp().to_millis().unwrap_or_default();
    let position = format!("{topic}/{partition}/{offset}@{millis}");
    Uuid::new_v5(&Uuid::NAMESPACE_OID, position.as_bytes())
}
