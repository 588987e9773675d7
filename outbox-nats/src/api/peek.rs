//! Reads stored messages through a temporary consumer, which the server deletes a moment after its last reader.
//!
//! `STREAM.MSG.GET` always returns the payload, and returns it in base64. That answer can exceed `max_payload`, and a leaf
//! node then closes its link for all clients. A consumer delivers a message in its own size, or only its headers.

use std::time::Duration;

use async_nats::{Message, Subscriber};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{ack_subject::AckSubject, error::ApiError, stored::RawStreamMessage};
use crate::connection::NatsRequestError;

/// The time after which the server deletes a temporary consumer without a reader.
const EXPIRY: Duration = Duration::from_secs(1);

/// The part of a stored message that the caller needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// The payload may be left out.
    Head,
    Whole,
}

/// One message of a stream.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Selector<'a> {
    At(u64),
    /// The first message of a filter, from a sequence on.
    Next(&'a str, u64),
    /// The last message of a filter.
    Last(&'a str),
}

impl Selector<'_> {
    /// Returns the body of a request to `STREAM.MSG.GET`.
    pub(crate) fn for_get(self) -> Value {
        match self {
            Self::At(sequence) => json!({ "seq": sequence }),
            Self::Next(filter, sequence) => json!({ "seq": sequence, "next_by_subj": filter }),
            Self::Last(filter) => json!({ "last_by_subj": filter }),
        }
    }

    /// Returns the settings of a consumer that delivers only this message, because nothing acknowledges it.
    pub(super) fn for_consumer(self) -> Value {
        let (policy, filter, start) = match self {
            Self::At(sequence) => ("by_start_sequence", "", sequence.max(1)),
            Self::Next(filter, sequence) => ("by_start_sequence", filter, sequence.max(1)),
            Self::Last(filter) => ("last", filter, 0),
        };
        json!({
            "deliver_policy": policy, "opt_start_seq": start, "filter_subject": filter,
            "ack_policy": "explicit", "max_ack_pending": 1,
        })
    }

    pub(super) const fn accepts(self, found: &RawStreamMessage) -> bool {
        match self {
            Self::At(sequence) => found.sequence == sequence,
            Self::Next(_, sequence) => found.sequence >= sequence,
            Self::Last(_) => true,
        }
    }
}

/// The messages of a temporary consumer.
pub(crate) struct Peek {
    pub(super) messages: Subscriber,
    /// The number of messages that the consumer has had at its creation.
    pub(super) count: u64,
    pub(super) returned: u64,
    pub(super) subject: String,
    pub(super) timeout: Duration,
}

/// Returns the settings of a temporary consumer that sends to `inbox`. `selection` has its start and its filter.
pub(super) fn settings(inbox: &str, part: Part, mut selection: Value) -> Value {
    if let Some(settings) = selection.as_object_mut() {
        settings.insert("deliver_subject".to_owned(), json!(inbox));
        settings.insert("headers_only".to_owned(), json!(part == Part::Head));
        settings.insert(
            "inactive_threshold".to_owned(),
            json!(u64::try_from(EXPIRY.as_nanos()).ok()),
        );
        settings.insert("mem_storage".to_owned(), json!(true));
        settings.insert("num_replicas".to_owned(), json!(1));
    }
    selection
}

/// Returns the settings of a consumer that sends a page of the messages of `filter`, from `sequence` on. Nothing answers its flow
/// control, so the server stops after about 2 MB.
pub(super) fn for_page(filter: &str, sequence: u64) -> Value {
    json!({
        "deliver_policy": "by_start_sequence", "opt_start_seq": sequence, "filter_subject": filter,
        "ack_policy": "none", "flow_control": true, "idle_heartbeat": u64::try_from(EXPIRY.as_nanos()).ok(),
    })
}

impl Peek {
    /// Returns `None` after the last message, at a status of the server, and if a message has got lost on its way.
    pub(crate) async fn next(&mut self) -> Result<Option<RawStreamMessage>, ApiError> {
        if self.returned == self.count {
            return Ok(None);
        }
        let received = timeout(self.timeout, self.messages.next()).await;
        let message = received.ok().flatten().ok_or_else(|| ApiError::Request {
            error: NatsRequestError::TimedOut,
            subject: self.subject.clone(),
            jetstream: true,
        })?;
        self.returned += 1;
        Ok(stored(message, self.returned))
    }
}

fn stored(message: Message, expected: u64) -> Option<RawStreamMessage> {
    let AckSubject {
        sequence,
        stored_at,
        ..
    } = AckSubject::parse(message.reply.as_deref()?).filter(|ack| ack.number == expected)?;
    let mut block = Vec::new();
    if let Some(headers) = &message.headers {
        block.extend(b"NATS/1.0\r\n");
        for (name, values) in headers.iter() {
            for value in values {
                for part in [AsRef::<str>::as_ref(name), ": ", value.as_str(), "\r\n"] {
                    block.extend_from_slice(part.as_bytes());
                }
            }
        }
    }
    Some(RawStreamMessage {
        subject: message.subject.to_string(),
        sequence,
        raw_headers: block,
        payload: message.payload,
        stored_at,
    })
}
