//! Searches the streams for a message, by its id, its key or its cause.
//!
//! JetStream has no index on ids or keys. An id contains the time of its creation, so the search [bisects](bisect) the stream, and then
//! reads the messages that were stored soon after that time. The messages are read one by one through the API, because a delivery with
//! headers that async-nats cannot parse would end the connection.

use std::{
    ops::RangeInclusive,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::{StreamExt, stream};
use outbox_core::{
    broker::{BrokerError, FoundMessage, MessageQuery, SearchResult},
    subject,
};
use time::OffsetDateTime;

use super::{
    bisect,
    found::describe,
    streams::{EventStream, event_streams},
};
use crate::{
    api::{Api, ApiError, ConsumerInfo, Part},
    durable::{position::ack_floor, settings::filters},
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

/// A durable of one of the service's consumers.
struct OwnDurable {
    consumer: String,
    info: ConsumerInfo,
}

/// Searches the streams of the namespace, except those of dead letters.
pub(crate) async fn find(
    api: &Api,
    scope: &NatsScope,
    dlq: &str,
    wanted: &MessageQuery,
) -> Result<SearchResult<FoundMessage>, BrokerError> {
    let mut result = SearchResult::default();
    let streams = event_streams(api, scope, dlq).await?;
    result.gaps = streams.gaps;
    for EventStream { name: stream, info } in streams.found {
        let kept = info.state.first_seq.max(1)..=info.state.last_seq;
        let found = search(api, scope, &stream, &kept, wanted).await;
        result.append(found.map_err(|error| {
            error.while_doing(format_args!("look for a message in stream `{stream}`"))
        })?);
    }
    Ok(result)
}

async fn search(
    api: &Api,
    scope: &NatsScope,
    stream: &str,
    kept: &RangeInclusive<u64>,
    wanted: &MessageQuery,
) -> Result<SearchResult<FoundMessage>, ApiError> {
    let durables = own_durables(api, scope, stream).await?;
    if let MessageQuery::Id(id) = wanted {
        let near = bisect::candidates(api, &scope.namespace, stream, kept, *id).await?;
        let result = read(api, scope, stream, near, wanted, &durables).await?;
        if !result.messages.is_empty() {
            return Ok(result);
        }
    }
    let ranges = match created_at(wanted) {
        Some(created) => vec![range_after(api, stream, kept, created).await?],
        None => waiting_and_latest(kept, &durables),
    };
    let sequences = ranges.iter().cloned().flatten().collect();
    let mut result = read(api, scope, stream, sequences, wanted, &durables).await?;
    if result.messages.is_empty() || !matches!(wanted, MessageQuery::Id(_)) {
        result.record_extent(stream, kept, &ranges);
    }
    Ok(result)
}

/// Returns the matches among `sequences`. A search for an id ends at its first match.
async fn read(
    api: &Api,
    scope: &NatsScope,
    stream: &str,
    sequences: Vec<u64>,
    wanted: &MessageQuery,
    durables: &[OwnDurable],
) -> Result<SearchResult<FoundMessage>, ApiError> {
    let mut messages = stream::iter(sequences)
        .map(|sequence| api.message_at(stream, sequence, Part::Whole))
        .buffered(CONCURRENT_READS);
    let mut result = SearchResult::default();
    while let Some(stored) = messages.next().await {
        let Some(stored) = stored? else { continue };
        // The durables' filters have the namespace, so they are compared with the subject on the server.
        let subject = stored.subject.clone();
        let message = describe(&scope.namespace, stream, stored);
        let Some(mut message) = message.filter(|message| wanted.matches(message)) else {
            continue;
        };
        message.waits_for = durables
            .iter()
            .filter(|durable| may_be_unsettled(&durable.info, &subject, message.origin.sequence))
            .map(|durable| durable.consumer.clone())
            .collect();
        result.messages.push(message);
        if matches!(wanted, MessageQuery::Id(_)) {
            break;
        }
    }
    Ok(result)
}

async fn own_durables(
    api: &Api,
    scope: &NatsScope,
    stream: &str,
) -> Result<Vec<OwnDurable>, ApiError> {
    let durables = api.consumers(stream, &scope.durable("")).await?.into_iter();
    let own = durables.filter_map(|durable| {
        Some(OwnDurable {
            consumer: scope
                .consumer(&durable.name, &durable.info.config)?
                .to_owned(),
            info: durable.info,
        })
    });
    Ok(own.collect())
}

/// Returns the time at which the query's id was created, if the id contains a time that the crate `time` can express.
fn created_at(wanted: &MessageQuery) -> Option<OffsetDateTime> {
    let since = wanted.created_at()?.duration_since(UNIX_EPOCH).ok()?;
    OffsetDateTime::UNIX_EPOCH.checked_add(since.try_into().ok()?)
}

/// Returns the sequences of the messages that were stored soon after `created`.
async fn range_after(
    api: &Api,
    stream: &str,
    kept: &RangeInclusive<u64>,
    created: OffsetDateTime,
) -> Result<RangeInclusive<u64>, ApiError> {
    let last = *kept.end();
    let first = api.first_since(stream, created - CLOCK_SKEW, last).await?;
    let first = first.max(*kept.start());
    let expected_end = api
        .first_since(stream, created + USUAL_RELAY_DELAY, last)
        .await?;
    let end = expected_end.clamp(first + MIN_SEARCHED, first + MAX_SEARCHED);
    Ok(first..=end.min(last))
}

/// Returns the sequences from the oldest message that waits for a consumer to the end of the stream, and at least the
/// latest ones. If these are too many, the middle is left out.
fn waiting_and_latest(
    kept: &RangeInclusive<u64>,
    durables: &[OwnDurable],
) -> Vec<RangeInclusive<u64>> {
    let last = *kept.end();
    let first_latest = last.saturating_sub(MIN_SEARCHED) + 1;
    let first = durables
        .iter()
        .filter(|durable| durable.info.num_pending + durable.info.num_ack_pending > 0)
        .map(|durable| ack_floor(&durable.info) + 1)
        .fold(first_latest, u64::min)
        .max(*kept.start());
    if last < first + MAX_SEARCHED {
        let all = first..=last;
        return vec![all];
    }
    let last_waiting = first + MAX_SEARCHED - MIN_SEARCHED - 1;
    vec![first..=last_waiting, first_latest..=last]
}

/// Returns whether a durable may still have to settle a message. The server reports only the ack floor, the sequence up
/// to which all messages are acknowledged. So each later message that matches a filter counts as unsettled.
fn may_be_unsettled(info: &ConsumerInfo, subject: &str, sequence: u64) -> bool {
    let mut filters = filters(&info.config).into_iter();
    sequence > ack_floor(info) && filters.any(|filter| subject::matches(&filter, subject))
}
