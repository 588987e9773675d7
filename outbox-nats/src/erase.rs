//! Deletes the original of an erased message from its stream.

use outbox_core::{broker::StreamPosition, subject};

use crate::{
    api::{Api, ApiError, ListedConsumer, Part, origin},
    durable::{added::AddedFilters, position::ack_floor, settings::filters},
};

/// Deletes the message at `position`, unless consumers still need it. Returns their names. The message is erased for the
/// durable `own`, whose acknowledgement therefore does not matter.
pub(crate) async fn erase(
    api: &Api,
    position: &StreamPosition,
    own: &str,
) -> Result<Vec<String>, ApiError> {
    let StreamPosition {
        stream, sequence, ..
    } = position;
    let stored = match api.message_at(stream, *sequence, Part::Whole).await {
        Err(error) if error.is_missing() => None,
        stored => stored?,
    };
    // A stream that was created again has other messages under the same sequences.
    let Some(stored) =
        stored.filter(|it| origin(stream.clone(), it.sequence, it.stored_at) == *position)
    else {
        return Ok(Vec::new());
    };
    let needs_it = |ListedConsumer { name, info }: &ListedConsumer| {
        let filters = filters(&info.config);
        let takes_it = filters.is_empty()
            || filters
                .iter()
                .any(|filter| subject::matches(filter, &stored.subject));
        // The count of pending messages is no proof, because the consumer's server can lag behind the stream.
        let passed = if name == own {
            info.delivered.stream_seq
        } else {
            ack_floor(info)
        };
        takes_it
            && passed < *sequence
            && !AddedFilters::read(&info.config).excludes(&stored.subject, stored.stored_at)
    };
    let consumers = api.consumers(stream, "").await?.into_iter();
    let waiting = Vec::from_iter(consumers.filter(needs_it).map(|consumer| consumer.name));
    if waiting.is_empty() {
        api.delete_message(stream, *sequence).await?;
    }
    Ok(waiting)
}
