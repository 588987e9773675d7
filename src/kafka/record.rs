//! This module converts between messages and records, by the Kafka binding of CloudEvents.

use std::panic::{AssertUnwindSafe, catch_unwind};

use outbox_core::{Bytes, binding, broker::WireMessage, subject};
use rdkafka::message::{BorrowedMessage, Header, Headers, Message, OwnedHeaders};
use uuid::Uuid;

/// The header that has the subject, in a topic with several subjects.
const SUBJECT: &str = "outbox-subject";
const KEY: &str = "ce-partitionkey";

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

/// Why a record is not for a consumer.
pub(super) enum SkipReason {
    OtherSubject,
    NoSubject,
}

/// Converts a record into a message, if the record's subject matches one of `filters`.
pub(super) fn message(
    record: &BorrowedMessage<'_>,
    filters: &[String],
) -> Result<WireMessage, SkipReason> {
    let mut subject_header = None;
    let mut pairs = Vec::new();
    if let Some(headers) = record.headers() {
        // rdkafka panics at a name that is not UTF-8. Such a header must not stop the partition.
        let get = |index| catch_unwind(AssertUnwindSafe(|| headers.try_get(index))).ok()?;
        for Header { key, value } in (0..headers.count()).filter_map(get) {
            match (key, value) {
                (SUBJECT, Some(value)) => subject_header = str::from_utf8(value).ok(),
                (_, Some(value)) => pairs.push((key, value)),
                // A header without a value is dropped. Debezium sends such a header for a column that is NULL.
                (_, None) => {}
            }
        }
    }
    let subject = choose_subject(subject_header, record.topic(), filters)?;

    let mut headers = binding::import(pairs.iter().copied());
    if let Some(key) = record.key().filter(|key| !key.is_empty())
        && headers.get(KEY).is_none()
    {
        headers = binding::import(pairs.into_iter().chain([(KEY, key)]));
    }
    let is_plain = headers.get("ce-specversion").is_none();
    Ok(WireMessage {
        id: is_plain.then(|| position_id(record)),
        subject: subject.to_owned(),
        headers,
        // A tombstone has no value.
        payload: Bytes::copy_from_slice(record.payload().unwrap_or_default()),
    })
}

/// Returns the subject under which the consumer gets a record: the record's header, or otherwise the name of its topic.
fn choose_subject<'a>(
    header: Option<&'a str>,
    topic: &'a str,
    filters: &[String],
) -> Result<&'a str, SkipReason> {
    let is_handled = |subject: &str| {
        filters
            .iter()
            .any(|filter| subject::matches(filter, subject))
    };
    // A consumer whose subject is the name of a topic gets all records of the topic, whatever their headers say.
    let reads_whole_topic = || filters.iter().any(|filter| filter == topic) && is_handled(topic);
    match header.filter(|header| subject::validate(header).is_ok()) {
        Some(subject) if is_handled(subject) => Ok(subject),
        Some(_) if reads_whole_topic() => Ok(topic),
        Some(_) => Err(SkipReason::OtherSubject),
        None if is_handled(topic) => Ok(topic),
        None => Err(SkipReason::NoSubject),
    }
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
