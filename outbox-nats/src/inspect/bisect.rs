//! Finds a message by its id, with a binary search.
//!
//! An id begins with the time of its creation, and a relay publishes events in about that order. So a stream is nearly sorted
//! by ids, also if its messages were all stored at once, after an outage.

use std::{ops::RangeInclusive, time::SystemTime};

use outbox_core::broker::MessageQuery;
use uuid::Uuid;

use super::found::describe;
use crate::{
    api::{Api, ApiError, Part},
    namespace::Namespace,
};

/// How far concurrent writers usually move a message from its sorted position.
const DISORDER: u64 = 200;

/// Returns the sequences at which the message `id` probably is, the most probable first.
pub(super) async fn candidates(
    api: &Api,
    namespace: &Namespace,
    stream: &str,
    kept: &RangeInclusive<u64>,
    id: Uuid,
) -> Result<Vec<u64>, ApiError> {
    let created_at = |id| MessageQuery::Id(id).created_at();
    let Some(created) = created_at(id) else {
        return Ok(Vec::new());
    };
    let mut low = *kept.start();
    let mut high = kept.end() + 1;
    while low < high {
        let middle = low.midpoint(high);
        let Some(stored) = api.next_message(stream, ">", middle, Part::Whole).await? else {
            high = middle;
            continue;
        };
        let sequence = stored.sequence;
        let stored_at = SystemTime::from(stored.stored_at);
        let found = describe(namespace, stream, stored).map_or(Uuid::nil(), |found| found.id);
        if found == id {
            return Ok(vec![sequence]);
        }
        if (created_at(found).unwrap_or(stored_at), found) < (created, id) {
            low = sequence + 1;
        } else {
            high = middle;
        }
    }
    let around =
        (0..DISORDER).flat_map(|distance| [low + distance, low.saturating_sub(distance + 1)]);
    Ok(around.filter(|sequence| kept.contains(sequence)).collect())
}
