//! Converts between messages and records, by the Kafka binding of CloudEvents.

use std::panic::{AssertUnwindSafe, catch_unwind};

use outbox_core::{Bytes, binding, broker::WireMessage, subject};
use rdkafka::message::{BorrowedMessage, Header, Headers, Message, OwnedHeaders};
use uuid::Uuid;

/// The header that has the subject, in a topic with several subjects.
const SUBJECT: &str = "outbox-subject";
const KEY: &str = "ce-partitionkey";

/// The headers of a message's record.
pub(super) fn headers(message: &WireMessage, is_topic_shared: bool) -> OwnedHeaders {
    let subject = is_topic_shared.then(|| (SUBJECT.into(), message.subject.as_str().into()));
    let headers = binding::export(message, "ce_").filter(|(name, _)| name != SUBJECT);
    headers
        .chain(subject)
        .fold(OwnedHeaders::new(), |headers, (name, value)| {
            let (key, value) = (&*name, Some(&*value));
            headers.insert(Header { key, value })
        })
}

/// Why a record is not for a consumer.
pub(super) enum Skipped {
    OtherSubject,
    NoSubject,
}

/// The message of a record whose subject matches one of `filters`.
pub(super) fn message(
    record: &BorrowedMessage<'_>,
    filters: &[String],
) -> Result<WireMessage, Skipped> {
    let (mut subject, mut pairs) = (None, Vec::new());
    if let Some(headers) = record.headers() {
        // rdkafka panics at a name that is not UTF-8. Such a header must not stop the partition.
        let get = |index| catch_unwind(AssertUnwindSafe(|| headers.try_get(index))).ok()?;
        for Header { key, value } in (0..headers.count()).filter_map(get) {
            match (key, value) {
                (SUBJECT, Some(value)) => subject = str::from_utf8(value).ok(),
                (_, Some(value)) => pairs.push((key, value)),
                // Debezium sends a column that is NULL in this way.
                (_, None) => {}
            }
        }
    }
    let subject = subject.filter(|it| subject::validate(it).is_ok());
    let is_handled = |subject: &&str| filters.iter().any(|it| subject::matches(it, subject));
    // A consumer whose subject is the name of a topic gets all records of the topic.
    let is_whole = subject.is_none() || filters.iter().any(|it| it == record.topic());
    let whole = is_whole.then(|| record.topic()).filter(is_handled);
    let skipped = subject.map_or(Skipped::NoSubject, |_| Skipped::OtherSubject);
    let subject = subject.filter(is_handled).or(whole).ok_or(skipped)?;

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

/// The timestamp tells a recreated topic from the old one.
fn position_id(record: &BorrowedMessage<'_>) -> Uuid {
    let (topic, partition, offset) = (record.topic(), record.partition(), record.offset());
    let millis = record.timestamp().to_millis().unwrap_or_default();
    let position = format!("{topic}/{partition}/{offset}@{millis}");
    Uuid::new_v5(&Uuid::NAMESPACE_OID, position.as_bytes())
}
