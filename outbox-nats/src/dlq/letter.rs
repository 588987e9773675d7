//! Builds the headers of a dead letter's copy: the original's headers, and `outbox-` headers that describe the failure.

use async_nats::HeaderMap;
use base64::{Engine, engine::general_purpose::STANDARD};
use outbox_core::{
    Headers,
    broker::{DeadLetter, WireMessage},
    wire::RAW_HEADERS,
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::subjects::DlqKey;
use crate::{text::one_line, wire};

pub(crate) const CONSUMER: &str = "outbox-consumer";
pub(crate) const STREAM: &str = "outbox-stream";
pub(crate) const SEQUENCE: &str = "outbox-sequence";
pub(crate) const STORED_AT: &str = "outbox-stored-at";
pub(crate) const SUBJECT: &str = "outbox-subject";
/// The header with the original subject in base64. It is added if the subject had to be escaped or trimmed for the
/// header [`SUBJECT`].
const RAW_SUBJECT: &str = "outbox-raw-subject";
pub(crate) const MESSAGE_ID: &str = "outbox-message-id";
/// The header that preserves the original message's `Nats-Msg-Id`. It is added only if the original is no CloudEvent,
/// and so has no other id.
const NATS_MSG_ID: &str = "outbox-nats-msg-id";
pub(crate) const REASON: &str = "outbox-reason";
pub(crate) const ERROR: &str = "outbox-error";
pub(crate) const FIRST_ERROR: &str = "outbox-first-error";
pub(crate) const ATTEMPTS: &str = "outbox-attempts";
pub(crate) const DELIVERIES: &str = "outbox-deliveries";
pub(crate) const REPLAYS: &str = "outbox-replays";
pub(crate) const FIRST_FAILED_AT: &str = "outbox-first-failed-at";
pub(crate) const DEAD_AT: &str = "outbox-dead-at";
/// The header that points to the original's headers and body, if the dead letter is too large for one message. Its
/// value is the sequence of the separate message that contains them.
pub(crate) const BODY: &str = "outbox-body";

/// The longest error text, in bytes.
const MAX_ERROR: usize = 1024;
/// The longest subject in bytes that a server accepts by default.
const MAX_SUBJECT: usize = 4096;

/// Returns the original's headers, without those that are reserved for NATS or for outbox.
pub(crate) fn originals(headers: &Headers) -> Headers {
    headers
        .iter()
        .filter(|(name, _)| !wire::is_reserved(name) || *name == RAW_HEADERS)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the headers that identify the original message.
pub(crate) fn identity(key: &DlqKey, message: &WireMessage) -> Headers {
    let mut headers = Headers::new();
    headers.append(CONSUMER, key.consumer.clone());
    headers.append(STREAM, key.stream.clone());
    headers.append(SEQUENCE, key.sequence.to_string());
    headers.append(STORED_AT, time(key.stored_at));
    let subject = one_line(&message.subject, MAX_SUBJECT);
    if subject != message.subject && message.subject.len() <= MAX_SUBJECT {
        headers.append(RAW_SUBJECT, STANDARD.encode(&message.subject));
    }
    headers.append(SUBJECT, subject);
    if let Some(id) = message.id {
        headers.append(MESSAGE_ID, id.to_string());
    }
    let find = |name| {
        message
            .headers
            .iter()
            .find(|(other, _)| other.eq_ignore_ascii_case(name))
    };
    if let (Some((_, id)), None) = (find("nats-msg-id"), find("ce-specversion")) {
        headers.append(NATS_MSG_ID, id.to_owned());
    }
    headers
}

/// Returns the headers that describe how the message has failed.
pub(crate) fn history(letter: &DeadLetter) -> Headers {
    let mut headers = Headers::new();
    headers.append(REASON, letter.reason.as_str());
    headers.append(ERROR, one_line(&letter.error, MAX_ERROR));
    if let Some(error) = &letter.first_error {
        headers.append(FIRST_ERROR, one_line(error, MAX_ERROR));
    }
    headers.append(ATTEMPTS, letter.attempts.to_string());
    headers.append(DELIVERIES, letter.deliveries.to_string());
    headers.append(REPLAYS, letter.replays.to_string());
    if let Some(at) = letter.first_failed_at {
        headers.append(FIRST_FAILED_AT, time(at.into()));
    }
    headers.append(DEAD_AT, time(letter.dead_at.into()));
    headers
}

/// Merges several sets of headers for sending. A header that cannot be sent is left out with a warning.
pub(crate) fn to_header_map<'a>(sets: impl IntoIterator<Item = &'a Headers>) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (name, value) in sets.into_iter().flat_map(Headers::iter) {
        if let Err(why) = wire::append(&mut map, name.to_owned().into(), value.to_owned().into()) {
            tracing::warn!("a dead letter is stored without a header of its message: {why}");
        }
    }
    map
}

fn time(at: OffsetDateTime) -> String {
    at.format(&Rfc3339).unwrap_or_default()
}
