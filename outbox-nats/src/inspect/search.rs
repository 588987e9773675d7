//! Searches the streams for a message, by its id or its key.
//!
//! JetStream has no index on ids or keys. An id contains the time of its creation, so the search reads the messages
//! that were stored soon after that time. The messages are read one by one through the API, because a delivery with
//! headers that async-nats cannot parse would end the connection.

use std::{ops::RangeInclusive, time::Duration};

use futures_util::{StreamExt, stream};
use outbox_core::{
    broker::{BrokerError, FoundMessage, MessageQuery, WireMessage},
    subject, wire,
};
use time::OffsetDateTime;
use uuid::Uuid;

use super::streams::{EventStream, event_streams};
use crate::{
    api::{Api, ApiError, ConsumerInfo, RawStreamMessage, origin},
    durable::{position::ack_floor, settings::filters},
    namespace::{self, Namespace},
    scope::NatsScope,
};

/// The least and the largest number of messages that a search covers per stream.
const MIN_SEARCHED: u64 = 2000;
const MAX_SEARCHED: u64 = 20_000;
const CONCURRENT_READS: usize = 32;
/// The assumed difference between the clocks of hosts.
const CLOCK_SKEW: Duration = Duration::from_secs(1);
/// The time that an event usually takes from its creation to the stream.
const USUAL_RELAY_DELAY: Duration = Duration::from_secs(3);

/// A message that matches the query.
struct SearchHit {
    /// The message's subject on the server, with the namespace. The durables' filters are compared with this subject.
    subject: String,
    message: FoundMessage,
}

/// Searches the streams of the namespace, except those of dead letters.
pub(crate) async fn find(
    api: &Api,
    scope: &NatsScope,
    dlq: &str,
    wanted: &MessageQuery,
) -> Result<Vec<FoundMessage>, BrokerError> {
    let mut found = Vec::new();
    for EventStream { name: stream, info } in event_streams(api, scope, dlq).await? {
        let messages = search(api, scope, &stream, info.state.last_seq, wanted).await;
        found.extend(messages.map_err(|error| {
            error.while_doing(format_args!("look for a message in stream `{stream}`"))
        })?);
    }
    Ok(found)
}

async fn search(
    api: &Api,
    scope: &NatsScope,
    stream: &str,
    last: u64,
    wanted: &MessageQuery,
) -> Result<Vec<FoundMessage>, ApiError> {
    let sequences = search_range(api, stream, last, wanted).await?;
    let mut messages = stream::iter(sequences)
        .map(|sequence| api.message_at(stream, sequence))
        .buffered(CONCURRENT_READS);
    let mut found = Vec::new();
    while let Some(stored) = messages.next().await {
        if let Some(message) =
            stored?.and_then(|stored| matching(&scope.namespace, stream, stored, wanted))
        {
            found.push(message);
            if matches!(wanted, MessageQuery::Id(_)) {
                break;
            }
        }
    }
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let consumers = api.consumers(stream).await?;
    let found = found.into_iter().map(|SearchHit { subject, message }| {
        let waiting = consumers
            .iter()
            .filter(|consumer| may_be_unsettled(&consumer.info, &subject, message.origin.sequence))
            .filter_map(|consumer| scope.consumer(&consumer.name, &consumer.info.config));
        FoundMessage {
            waits_for: waiting.map(str::to_owned).collect(),
            ..message
        }
    });
    Ok(found.collect())
}

/// Chooses the sequences to read: those around the creation of the wanted id, or else the stream's last messages.
async fn search_range(
    api: &Api,
    stream: &str,
    last: u64,
    wanted: &MessageQuery,
) -> Result<RangeInclusive<u64>, ApiError> {
    let created = match wanted {
        MessageQuery::Id(id) => created(*id),
        MessageQuery::Key(_) => None,
    };
    let Some(created) = created else {
        return Ok(last.saturating_sub(MIN_SEARCHED) + 1..=last);
    };
    let first = first_since(api, stream, created - CLOCK_SKEW, last).await?;
    let expected_end = first_since(api, stream, created + USUAL_RELAY_DELAY, last).await?;
    let end = expected_end.clamp(first + MIN_SEARCHED, first + MAX_SEARCHED);
    Ok(first..=end.min(last))
}

/// Returns the time at which an id was created, if the id's version contains a time.
fn created(id: Uuid) -> Option<OffsetDateTime> {
    let (seconds, nanos) = id.get_timestamp()?.to_unix();
    let since = Duration::new(seconds, nanos);
    OffsetDateTime::UNIX_EPOCH.checked_add(since.try_into().ok()?)
}

/// Finds the sequence of the first message that was stored at `since` or later, by a binary search.
async fn first_since(
    api: &Api,
    stream: &str,
    since: OffsetDateTime,
    last: u64,
) -> Result<u64, ApiError> {
    let mut low = 1;
    let mut high = last + 1;
    while low < high {
        let middle = low + (high - low) / 2;
        match api.next_message(stream, ">", middle).await? {
            Some(stored) if stored.stored_at < since => low = stored.sequence + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}

fn matching(
    namespace: &Namespace,
    stream: &str,
    stored: RawStreamMessage,
    wanted: &MessageQuery,
) -> Option<SearchHit> {
    let mut message = WireMessage {
        id: None,
        headers: stored.headers(),
        subject: stored.subject,
        payload: stored.payload,
    };
    // Other programs than outbox publish without the namespace header. For their messages, the subject's prefix decides
    // whether they are in the namespace.
    let is_inside = match message.headers.get(namespace::HEADER) {
        Some(recorded) => Some(recorded) == namespace.get(),
        None => namespace.strip(&message.subject).is_some(),
    };
    if !is_inside {
        return None;
    }
    let origin = origin(stream.to_owned(), stored.sequence, stored.stored_at);
    // A message from another program may have no id, and a consumer then derives one. The same conversion runs here, so
    // that the search compares the id that the consumer sees.
    let subject = message.subject;
    message.subject = namespace.plain(&subject);
    outbox_core::foreign::normalize(&mut message, &origin);
    let envelope = wire::incoming(&message, origin.stored_at).ok()?;
    let matches = match wanted {
        MessageQuery::Id(id) => envelope.id == *id,
        MessageQuery::Key(key) => envelope.key.as_deref() == Some(key),
    };
    if !matches {
        return None;
    }
    let found = FoundMessage {
        id: envelope.id,
        source: envelope.source,
        event_type: envelope.event_type,
        key: envelope.key,
        origin,
        waits_for: Vec::new(),
    };
    Some(SearchHit {
        subject,
        message: found,
    })
}

/// Returns whether a durable may still have to settle a message. The server reports only the ack floor, the sequence up
/// to which all messages are acknowledged. So each later message that matches a filter counts as unsettled.
fn may_be_unsettled(info: &ConsumerInfo, subject: &str, sequence: u64) -> bool {
    let mut filters = filters(&info.config).into_iter();
    sequence > ack_floor(info) && filters.any(|filter| subject::matches(&filter, subject))
}
