//! Lists the messages that the durables of a service may not have settled.

use std::ops::RangeInclusive;

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use outbox_core::broker::{BrokerError, FoundMessage};

use super::{
    found::describe,
    streams::{EventStream, event_streams},
};
use crate::{
    api::{Api, ApiError, ConsumerInfo, ListedConsumer, Part, RawStreamMessage},
    durable::{position::ack_floor, settings::filters},
    scope::NatsScope,
};

/// The number of parts of a large backlog that are read at the same time. Each message needs a request.
const PARTS: u64 = 16;
/// The number of messages from which a backlog is read in parts.
const LARGE: u64 = 1000;

/// Visits the oldest messages of one consumer or of all. Reads up to `limit` delivered messages and `limit` undelivered
/// messages per filter of each durable. Returns a sentence for each read that has stopped early.
pub(crate) async fn visit_waiting(
    api: &Api,
    scope: &NatsScope,
    dlq: &str,
    only: Option<&str>,
    limit: usize,
    visit: &mut (dyn FnMut(FoundMessage) + Send),
) -> Result<Vec<String>, BrokerError> {
    let streams = event_streams(api, scope, dlq).await?;
    let mut gaps = streams.gaps;
    for EventStream {
        name: stream,
        info: stream_info,
    } in streams.found
    {
        let stream = &stream;
        let failed = |error: ApiError| {
            error.while_doing(format_args!(
                "list the waiting messages of stream `{stream}`"
            ))
        };
        for ListedConsumer { name, info } in api
            .consumers(stream, &scope.durable(""))
            .await
            .map_err(failed)?
        {
            let consumer = scope.consumer(&name, &info.config);
            let Some(consumer) = consumer.filter(|own| only.is_none_or(|only| only == *own)) else {
                continue;
            };
            let ranges = unsettled_ranges(&info, stream_info.state.last_seq, limit);
            for filter in &filters(&info.config) {
                let reader = BacklogReader {
                    api,
                    stream,
                    filter,
                    limit,
                };
                let mut found = stream::select_all(ranges.iter().map(|range| reader.read(range)));
                while let Some(step) = found.next().await {
                    match step.map_err(failed)? {
                        BacklogStep::Found(stored) => {
                            if let Some(mut message) = describe(&scope.namespace, stream, stored) {
                                message.waits_for.push(consumer.to_owned());
                                visit(message);
                            }
                        }
                        BacklogStep::StoppedBefore(sequence) => gaps.push(format!(
                            "the search for consumer `{consumer}` has stopped before message {sequence} of stream `{stream}`"
                        )),
                    }
                }
            }
        }
    }
    Ok(gaps)
}

/// Returns the sequences among which a durable has unacknowledged messages, and those that it has not delivered.
///
/// The two are read separately. One retrying message holds back the ack floor, so the first range can have any number of
/// handled messages. They must not hide the undelivered ones, which are divided if all of them are to be read.
fn unsettled_ranges(
    info: &ConsumerInfo,
    last_stored: u64,
    limit: usize,
) -> Vec<RangeInclusive<u64>> {
    let last_delivered = info.delivered.stream_seq;
    let mut ranges = Vec::new();
    if info.num_ack_pending > 0 {
        ranges.push(ack_floor(info) + 1..=last_delivered);
    }
    if info.num_pending == 0 {
        return ranges;
    }
    let mut first = last_delivered + 1;
    if (LARGE..=limit as u64).contains(&info.num_pending) {
        let length = (last_stored.saturating_sub(last_delivered) / PARTS).max(1);
        for _ in 1..PARTS {
            ranges.push(first..=first + length - 1);
            first += length;
        }
    }
    ranges.push(first..=u64::MAX);
    ranges
}

/// Reads the messages of one stream whose subjects match one filter.
#[derive(Clone, Copy)]
struct BacklogReader<'a> {
    api: &'a Api,
    stream: &'a str,
    filter: &'a str,
    limit: usize,
}

enum BacklogStep {
    Found(RawStreamMessage),
    /// The limit is reached, and the message with this sequence is left out.
    StoppedBefore(u64),
}

/// The position of a read in its range.
struct BacklogCursor {
    next: u64,
    count: usize,
}

impl<'a> BacklogReader<'a> {
    /// Reads the first messages among `sequences`.
    fn read(self, sequences: &RangeInclusive<u64>) -> BoxStream<'a, Result<BacklogStep, ApiError>> {
        let last = *sequences.end();
        let start = BacklogCursor {
            next: *sequences.start(),
            count: 0,
        };
        let steps = stream::try_unfold(start, move |BacklogCursor { next, count }| async move {
            if count > self.limit {
                return Ok(None);
            }
            let stored = self
                .api
                .next_message(self.stream, self.filter, next, Part::Whole)
                .await?;
            let Some(stored) = stored.filter(|stored| stored.sequence <= last) else {
                return Ok(None);
            };
            let cursor = BacklogCursor {
                next: stored.sequence + 1,
                count: count + 1,
            };
            let step = if count == self.limit {
                BacklogStep::StoppedBefore(stored.sequence)
            } else {
                BacklogStep::Found(stored)
            };
            Ok(Some((step, cursor)))
        });
        steps.boxed()
    }
}
