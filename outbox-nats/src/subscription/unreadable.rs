//! Finds stored messages whose headers break the connection on which they are delivered.
//!
//! Any client that may publish can store a header block that async-nats cannot parse: bytes that are not UTF-8, a line
//! without a colon, or a carriage return inside a value. When the server delivers such a message, async-nats ends the
//! connection, and the other messages in flight are lost with it. Each redelivery repeats that.
//!
//! So when a connection breaks while messages are expected, the latest unsettled deliveries are read through the API,
//! which encodes headers in base64. If connections break repeatedly, all unsettled deliveries are read. An unreadable
//! message becomes a delivery whose only header is [`outbox_core::wire::RAW_HEADERS`]. The consumer turns that delivery
//! into a dead letter before the server delivers the message again.

use std::time::{Duration, Instant};

use async_nats::Subject;
use outbox_core::broker::Delivered;

use super::JetStreamDelivery;
use crate::{
    api::{Api, ApiError, ConsumerInfo, RawStreamMessage, Selector, origin},
    durable::spec::Durable,
    wire,
};

/// The largest number of stream sequences that one search for messages with unreadable headers covers.
const MAX_SEARCHED: u64 = 1_000;
/// The number of sequences that are searched after a single lost connection. The usual cause is the network or the
/// server, so the search must not delay the next pull for long.
const MAX_SEARCHED_RECENT: u64 = 200;
const RECENT_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest time between a search that has found no unreadable message and the next search.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// The time within which a second lost connection counts as a repetition, and causes a full search.
const REPEAT_WINDOW: Duration = Duration::from_secs(600);

/// The history of connections that broke while messages were expected, which decides when the stream is searched for a
/// message whose headers break the connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionLosses {
    last_loss: Option<Instant>,
    /// The sequence at which the next full search continues, if the last one did not reach the end.
    resume_at: u64,
    due_search: Option<SearchRange>,
    last_futile_search: Option<Instant>,
    /// `true` if the server has denied the requests of a search. A search then runs only after repeated losses of the
    /// connection, since each denied attempt logs errors.
    denied: bool,
}

/// The messages that are searched for unreadable headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SearchRange {
    /// The latest unsettled deliveries.
    Recent,
    /// All unsettled deliveries.
    All,
}

/// The result of one search.
struct UnreadableMessages {
    deliveries: Vec<Delivered>,
    /// The sequence at which the next full search continues, or 0 if it starts from the beginning.
    resume_at: u64,
}

impl ConnectionLosses {
    /// Records that a connection broke while messages were expected, and decides whether a search is due.
    pub(super) fn record(&mut self) {
        let is_repeated = self
            .last_loss
            .is_some_and(|last| last.elapsed() < REPEAT_WINDOW);
        let may_search = self
            .last_futile_search
            .is_none_or(|at| at.elapsed() > SEARCH_INTERVAL);
        if may_search && (is_repeated || !self.denied) {
            self.due_search = Some(if is_repeated {
                SearchRange::All
            } else {
                SearchRange::Recent
            });
        }
        self.last_loss = Some(Instant::now());
    }

    pub(super) fn is_search_due(&self) -> bool {
        self.due_search.is_some()
    }

    /// Runs the search that is due, and returns the unreadable messages as deliveries.
    ///
    /// If the future is cancelled, the search stays due.
    pub(super) async fn search(&mut self, api: &Api, durable: &Durable) -> Vec<Delivered> {
        let found = match self.due_search {
            None => return Vec::new(),
            Some(SearchRange::Recent) => {
                let searching =
                    tokio::time::timeout(RECENT_SEARCH_TIMEOUT, search_recent(api, durable)).await;
                self.denied = matches!(&searching, Ok(Err(error)) if error.is_denied());
                // A failure is ignored. An unreadable message would break the next connection too, and cause a full
                // search.
                let deliveries = searching.ok().and_then(Result::ok).unwrap_or_default();
                Ok(UnreadableMessages {
                    deliveries,
                    resume_at: self.resume_at,
                })
            }
            Some(SearchRange::All) => search_all(api, durable, self.resume_at).await,
        };
        self.due_search = None;
        // After a search with a result, the next one may run at once, because more unreadable messages are likely.
        self.last_futile_search = match &found {
            Ok(found) if !found.deliveries.is_empty() => None,
            _ => Some(Instant::now()),
        };
        let Durable { stream, name, .. } = durable;
        match found {
            Ok(found) => {
                self.resume_at = found.resume_at;
                return found.deliveries;
            }
            Err(error) if error.is_denied() => tracing::debug!("{error}"),
            Err(error) => tracing::warn!(
                "the connection broke repeatedly while consumer `{name}` expected messages, and \
                 stream `{stream}` cannot be searched for the message that breaks it: {error}"
            ),
        }
        Vec::new()
    }
}

/// Searches the latest unsettled deliveries.
async fn search_recent(api: &Api, durable: &Durable) -> Result<Vec<Delivered>, ApiError> {
    let info = api.consumer(&durable.stream, &durable.name).await?;
    let last = info.delivered.stream_seq;
    let first = (info.ack_floor.stream_seq + 1).max(last.saturating_sub(MAX_SEARCHED_RECENT));
    search_range(api, durable, &info, first, last).await
}

/// Searches the unsettled deliveries, beginning at `resume_at` if an earlier search has stopped there.
async fn search_all(
    api: &Api,
    durable: &Durable,
    resume_at: u64,
) -> Result<UnreadableMessages, ApiError> {
    let info = api.consumer(&durable.stream, &durable.name).await?;
    let first_unsettled = info.ack_floor.stream_seq + 1;
    let first = if resume_at <= info.delivered.stream_seq {
        first_unsettled.max(resume_at)
    } else {
        first_unsettled
    };
    let last = info.delivered.stream_seq.min(first + MAX_SEARCHED);
    let deliveries = search_range(api, durable, &info, first, last).await?;
    let resume_at = if last < info.delivered.stream_seq {
        last + 1
    } else {
        0
    };
    Ok(UnreadableMessages {
        deliveries,
        resume_at,
    })
}

/// Returns the unreadable messages with the sequences `first..=last`.
async fn search_range(
    api: &Api,
    durable: &Durable,
    info: &ConsumerInfo,
    first: u64,
    last: u64,
) -> Result<Vec<Delivered>, ApiError> {
    let mut found = Vec::new();
    for filter in &durable.filters {
        let mut sequence = first;
        while sequence <= last {
            let Some(stored) = api
                .get_message(&durable.stream, &Selector::Next(filter, sequence).for_get())
                .await?
            else {
                break;
            };
            if stored.sequence > last {
                break;
            }
            sequence = stored.sequence + 1;
            if wire::is_unreadable(&stored) {
                tracing::error!(
                    "message {} of stream `{}` has headers or a subject that cannot be read and break the connection",
                    stored.sequence,
                    durable.stream
                );
                found.push(delivery(api, durable, stored, info.delivered.consumer_seq));
            }
        }
    }
    Ok(found)
}

fn delivery(
    api: &Api,
    durable: &Durable,
    stored: RawStreamMessage,
    last_delivery: u64,
) -> Delivered {
    // The delivery broke the connection, so its subject for acknowledgements never arrived, and is rebuilt here. The
    // server identifies the message by the stream sequence in that subject. The consumer sequence, `last_delivery`,
    // only has to be recent.
    let reply = format!(
        "$JS.ACK.{}.{}.2.{}.{last_delivery}.{}.0",
        durable.stream,
        durable.name,
        stored.sequence,
        stored.stored_at.unix_timestamp_nanos()
    );
    Delivered {
        origin: origin(durable.stream.clone(), stored.sequence, stored.stored_at),
        message: wire::from_stored(stored, &durable.scope.namespace),
        deliveries: 2,
        replay: None,
        handle: Box::new(JetStreamDelivery::new(api.clone(), Subject::from(reply))),
    }
}
