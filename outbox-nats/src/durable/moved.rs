//! Detects subjects that have moved from one stream to another.
//!
//! A durable cannot move with its subject. So the consumer reads the old stream to its end first, and then the new
//! stream.

use outbox_core::subject::overlaps;
use time::OffsetDateTime;

use super::{
    backfill_state::BackfillState, position::ack_floor, settings::filters, transform::stored_filter,
};
use crate::{
    api::{Api, ApiError, ConsumerInfo, Part, StreamInfo},
    stream::ensure::subjects,
};

/// Detects whether `subject` has left a stream: the durable still has a filter for the subject, but the stream no
/// longer accepts it. If so, returns the filter that matches the subject's remaining messages in that stream.
pub(crate) fn moved_filter(
    stream_info: &StreamInfo,
    info: &ConsumerInfo,
    subject: &str,
) -> Option<String> {
    let stored = stored_filter(&stream_info.config, subject).ok()?;
    let was_read = filters(&info.config)
        .iter()
        .any(|filter| overlaps(filter, &stored));
    (was_read && !carries(stream_info, subject)).then_some(stored)
}

/// Returns whether a stream carries some subject that `filter` matches.
pub(crate) fn carries(stream_info: &StreamInfo, filter: &str) -> bool {
    subjects(&stream_info.config)
        .iter()
        .any(|subject| overlaps(subject, filter))
}

/// Returns the earliest time at which `filter` can have left `stream`, which is the time of its last message there.
/// Without such a message, the result is the Unix epoch.
pub(crate) async fn moved_at(
    api: &Api,
    stream: &str,
    filter: &str,
) -> Result<OffsetDateTime, ApiError> {
    let last = api.last_message(stream, filter, Part::Head).await?;
    Ok(last.map_or(OffsetDateTime::UNIX_EPOCH, |message| message.stored_at))
}

/// Returns whether a stream holds messages for `filters` that a durable has not settled. The durable's own counts are
/// not enough, because they include its other filters.
pub(crate) async fn has_unsettled(
    api: &Api,
    stream: &str,
    info: &ConsumerInfo,
    filters: &[String],
) -> Result<bool, ApiError> {
    if BackfillState::read(&info.config).is_pending() {
        return Ok(true);
    }
    if info.num_pending + info.num_ack_pending == 0 {
        return Ok(false);
    }
    for filter in filters {
        match api
            .next_message(stream, filter, ack_floor(info) + 1, Part::Head)
            .await
        {
            Ok(None) => {}
            Ok(Some(_)) => return Ok(true),
            // Without the permission to read messages, only the durable's counts are known, and they are not zero.
            Err(error) if error.is_denied() => return Ok(true),
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
