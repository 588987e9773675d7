//! Subjects that have moved from one stream to another.
//!
//! A durable stays in its stream. So the old stream is read to its end first, and then the new one.

use outbox_core::subject::overlaps;
use time::OffsetDateTime;

use super::{
    backfill_state::BackfillState, position::ack_floor, settings::filters, transform::stored_filter,
};
use crate::{
    api::{Api, ApiError, ConsumerInfo, StreamInfo},
    stream::ensure::subjects,
};

/// The filter of `subject` in a stream that no longer gets this subject, if the consumer's durable there has read it.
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

/// Whether a stream gets some subject that `filter` matches.
pub(crate) fn carries(stream_info: &StreamInfo, filter: &str) -> bool {
    subjects(&stream_info.config)
        .iter()
        .any(|subject| overlaps(subject, filter))
}

/// The earliest time at which `filter` can have left `stream`. Without a message, there is no telling.
pub(crate) async fn moved_at(
    api: &Api,
    stream: &str,
    filter: &str,
) -> Result<OffsetDateTime, ApiError> {
    let last = api.last_message(stream, filter).await?;
    Ok(last.map_or(OffsetDateTime::UNIX_EPOCH, |message| message.stored_at))
}

/// Whether a stream holds messages for these `filters` that a durable has not settled. Its own count includes subjects
/// that this consumer no longer handles.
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
        match api.next_message(stream, filter, ack_floor(info) + 1).await {
            Ok(None) => {}
            Ok(Some(_)) => return Ok(true),
            // Without the permission to look, the durable's count decides.
            Err(error) if error.is_denied() => return Ok(true),
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
