//! This module finds messages that a stream has deleted while they waited for a retry.
//!
//! The broker treats such a message as acknowledged. Only the attempt log shows that it was not handled.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    broker::StreamWindow,
    error::StoreError,
    periods::Periods,
    store::{Loss, RuntimeStore},
    text::counted,
};

/// Records a loss for the messages that a stream has deleted during their wait for a retry, and removes them from the
/// attempt log. Returns whether a loss was recorded.
///
/// The caller must have read `windows` after `observed_at`.
pub(crate) async fn record_deleted(
    store: &impl RuntimeStore,
    consumer: &str,
    windows: &[StreamWindow],
    observed_at: Instant,
) -> Result<bool, StoreError> {
    let has_deleted = windows
        .iter()
        .any(|window| window.messages < window.last_sequence);
    let Some(oldest) = oldest_unsettled(windows).filter(|_| has_deleted) else {
        return Ok(false);
    };
    // If a message failed before the broker stored its oldest unsettled message, the failed message is the older one.
    // So it is not among the unsettled messages, although it was never handled: the stream has deleted it. The margin
    // allows for the time since `windows` was read.
    let margin = observed_at.elapsed() + Periods::current().consumer_watch;
    let deleted = store.broker_retries(consumer, oldest + margin).await?;
    if deleted.is_empty() {
        return Ok(false);
    }

    let Some(stored) = store.loss(consumer).await? else {
        return Ok(false);
    };
    let messages = counted(deleted.len() as u64, "message");
    let loss = Loss {
        reason: Some(format!(
            "a stream has deleted {messages} that waited for a retry"
        )),
        // The count stays 0, because `loss::observe`, which compares the consumer's positions, can have counted these
        // messages already.
        count: 0,
        ..stored
    };
    if !store.save_checkpoint(Some(&loss.checkpoint), &loss).await? {
        return Ok(false);
    }
    for id in deleted {
        store.clear(consumer, id, None).await?;
    }
    Ok(true)
}

/// Returns the age of the oldest message that the consumer has not settled. The age is zero without such a message, and
/// `None` if it is unknown.
fn oldest_unsettled(windows: &[StreamWindow]) -> Option<Duration> {
    let with_backlog = windows
        .iter()
        .filter(|window| window.pending + window.ack_pending > 0);
    let mut ages = with_backlog.map(|window| window.oldest);
    ages.try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?)))
}
