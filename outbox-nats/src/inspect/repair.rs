//! Finds out whether relays have published the messages again that a stream has lost.
//!
//! A relay marks such a message with its former sequence. The loss is repaired if each lost sequence has its mark.

use std::{collections::HashSet, time::Duration};

use outbox_core::{
    broker::{BrokerError, StreamWindow},
    wire::LOST_SEQUENCE,
};
use tokio::time::Instant;

use crate::{
    api::{Api, ApiError, Part, RangeReader, SideConnection},
    durable::recorded::time_of,
};

/// The longest search for the marks. Relays publish lost events first, so they follow the loss closely.
const SEARCH_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn is_repaired(
    api: &Api,
    side: SideConnection,
    before: &StreamWindow,
) -> Result<bool, BrokerError> {
    match has_all_marks(api, side, before).await {
        Err(error) if error.is_denied() || matches!(error, ApiError::Refused(_)) => Ok(false),
        found => found.map_err(|error| {
            error.while_doing(format_args!(
                "look for the lost events of stream `{}`",
                before.stream
            ))
        }),
    }
}

async fn has_all_marks(
    api: &Api,
    side: SideConnection,
    before: &StreamWindow,
) -> Result<bool, ApiError> {
    let stream = &before.stream;
    let last = api.stream(stream).await?.state.last_seq;
    let first = api
        .first_since(stream, time_of(before.last_stored + 1), last)
        .await?;
    let mut later = RangeReader::new(api, side, (stream, ">"), Part::Head, first..=last);
    let first_unsettled = match before.pending + before.ack_pending {
        0 => before.last_sequence + 1,
        _ => before.oldest_sequence.unwrap_or(1),
    };
    let began = Instant::now();
    let mut needed = None;
    let mut marks = HashSet::new();
    while began.elapsed() < SEARCH_TIME
        && let Some(message) = later.next().await?
    {
        // The first later message has got the first lost sequence.
        let needed =
            needed.get_or_insert(message.sequence.max(first_unsettled)..=before.last_sequence);
        let Some(mark) = message
            .headers()
            .get(LOST_SEQUENCE)
            .and_then(|text| text.parse::<u64>().ok())
        else {
            continue;
        };
        if needed.contains(&mark) {
            marks.insert(mark);
        }
        if marks.len() as u64 >= (needed.end() + 1).saturating_sub(*needed.start()) {
            return Ok(true);
        }
    }
    if let Some(refusal) = later.refusal.filter(|_| began.elapsed() >= SEARCH_TIME) {
        tracing::warn!(
            "the search for the lost events of stream `{stream}` is too slow without a temporary consumer: {refusal}"
        );
    }
    Ok(false)
}
