//! Looking for messages in the streams.
//!
//! JetStream has no index on ids or keys. An id contains the time of its creation, so the messages are read that were stored soon
//! after it. They are read one by one, because headers that async-nats cannot parse would end the connection.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use outbox_core::{
    broker::{BrokerError, FoundMessage, MessageQuery, WireMessage},
    subject, wire,
};
use time::OffsetDateTime;
use uuid::Uuid;

use super::streams::event_streams;
use crate::{
    api::{Api, ApiError, ConsumerInfo, RawStreamMessage, origin},
    durable::{position::ack_floor, settings::filters},
    namespace::{self, Namespace},
    scope::ServiceScope,
};

/// How many messages of a stream are read at least and at most, and how many of them at once.
const MESSAGES: u64 = 2000;
const MOST: u64 = 20_000;
const AT_ONCE: usize = 32;
/// How much the clocks of hosts may differ, and how long an event usually takes to the stream.
const CLOCKS: Duration = Duration::from_secs(1);
const IN_FLIGHT: Duration = Duration::from_secs(3);

/// Searches the streams of the namespace, except those of dead letters.
pub(crate) async fn find(
    api: &Api,
    scope: &ServiceScope,
    dlq: &str,
    wanted: &MessageQuery,
) -> Result<Vec<FoundMessage>, BrokerError> {
    let mut found = Vec::new();
    for (stream, info) in event_streams(api, scope, dlq).await? {
        let messages = search(api, scope, &stream, info.state.last_seq, wanted).await;
        found.extend(messages.map_err(|error| {
            error.while_doing(format_args!("look for a message in stream `{stream}`"))
        })?);
    }
    Ok(found)
}

async fn search(
    api: &Api,
    scope: &ServiceScope,
    stream: &str,
    last: u64,
    wanted: &MessageQuery,
) -> Result<Vec<FoundMessage>, ApiError> {
    let created = match wanted {
        MessageQuery::Id(id) => created(*id),
        MessageQuery::Key(_) => None,
    };
    let (first, end) = match created {
        Some(created) => {
            let first = first_since(api, stream, created - CLOCKS, last).await?;
            let end = first_since(api, stream, created + IN_FLIGHT, last).await?;
            (first, end.clamp(first + MESSAGES, first + MOST))
        }
        None => (last.saturating_sub(MESSAGES) + 1, last),
    };
    let end = end.min(last);
    let mut messages = stream::iter(first..=end)
        .map(|sequence| api.message_at(stream, sequence))
        .buffered(AT_ONCE);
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
    let found = found.into_iter().map(|(subject, message)| {
        let waiting = consumers
            .iter()
            .filter(|(_, info)| may_lack(info, &subject, message.origin.sequence))
            .filter_map(|(name, info)| scope.consumer(name, &info.config));
        FoundMessage {
            waits_for: waiting.map(str::to_owned).collect(),
            ..message
        }
    });
    Ok(found.collect())
}

/// When an id was created, if it says so.
fn created(id: Uuid) -> Option<OffsetDateTime> {
    let (seconds, nanos) = id.get_timestamp()?.to_unix();
    let since = Duration::new(seconds, nanos);
    OffsetDateTime::UNIX_EPOCH.checked_add(since.try_into().ok()?)
}

/// The first message that was stored at `since` or later.
async fn first_since(
    api: &Api,
    stream: &str,
    since: OffsetDateTime,
    last: u64,
) -> Result<u64, ApiError> {
    let (mut low, mut high) = (1, last + 1);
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
) -> Option<(String, FoundMessage)> {
    let mut message = WireMessage {
        id: None,
        headers: stored.headers(),
        subject: stored.subject,
        payload: stored.payload,
    };
    // Other programs publish without the header.
    let is_inside = match message.headers.get(namespace::HEADER) {
        Some(theirs) => Some(theirs) == namespace.get(),
        None => namespace.strip(&message.subject).is_some(),
    };
    if !is_inside {
        return None;
    }
    let origin = origin(stream.to_owned(), stored.sequence, stored.stored_at);
    // As its consumer sees it.
    let subject = message.subject;
    message.subject = namespace.plain(&subject);
    outbox_core::foreign::normalize(&mut message, &origin);
    let envelope = wire::incoming(&message, origin.stored_at).ok()?;
    let matches = match wanted {
        MessageQuery::Id(id) => envelope.id == *id,
        MessageQuery::Key(key) => envelope.key.as_deref() == Some(key),
    };
    matches.then(|| {
        let found = FoundMessage {
            id: envelope.id,
            source: envelope.source.clone(),
            event_type: envelope.event_type.clone(),
            key: envelope.key.clone(),
            origin,
            waits_for: Vec::new(),
        };
        (subject, found)
    })
}

/// Whether a consumer has not settled a message, or perhaps not.
fn may_lack(info: &ConsumerInfo, subject: &str, sequence: u64) -> bool {
    let mut filters = filters(&info.config).into_iter();
    sequence > ack_floor(info) && filters.any(|filter| subject::matches(&filter, subject))
}
