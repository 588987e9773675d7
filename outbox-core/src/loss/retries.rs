//! Finds messages that a stream has deleted while they waited for a retry.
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

/// Records such messages as a loss, and removes them from the attempt log. Returns whether it has found any.
///
/// `windows` were read after `observed_at`.
pub(crate) async fn record_deleted(
    store: &impl RuntimeStore,
    consumer: &str,
    windows: &[StreamWindow],
    observed_at: Instant,
) -> Result<bool, StoreError> {
    let has_deleted = windows.iter().any(|it| it.messages < it.last_sequence);
    let Some(oldest) = oldest_unsettled(windows).filter(|_| has_deleted) else {
        return Ok(false);
    };
    // A message that has failed before the oldest unsettled one was stored is not among the unsettled ones.
    let margin = observed_at.elapsed() + Periods::current().consumer_watch;
    let deleted = store.broker_retries(consumer, oldest + margin).await?;
    if deleted.is_empty() {
        return Ok(false);
    }

    let mut losses = store.losses().await?.into_iter();
    let Some(stored) = losses.find(|it| it.consumer == consumer) else {
        return Ok(false);
    };
    let messages = counted(deleted.len() as u64, "message");
    let loss = Loss {
        reason: Some(format!(
            "a stream has deleted {messages} that waited for a retry"
        )),
        // The comparison of the positions can have counted the same messages.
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

/// The age of the oldest message that the consumer has not settled. Zero without such a message, and `None` if it is unknown.
fn oldest_unsettled(windows: &[StreamWindow]) -> Option<Duration> {
    let with_backlog = windows.iter().filter(|it| it.pending + it.ack_pending > 0);
    let mut ages = with_backlog.map(|it| it.oldest);
    ages.try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?)))
}
