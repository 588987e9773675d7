//! Messages that a stream deletes before their consumer has handled them.
//!
//! A broker does not report this. But a message leaves a consumer's backlog only by a delivery or by its deletion. So two
//! observations of the backlog give a lower bound of the loss between them.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::{
    broker::{ConsumerProgress, StreamWindow},
    error::StoreError,
    problem::Problem,
    store::{Expiry, RuntimeStore},
};

/// The messages of a consumer that does not run are a problem so long before they expire.
const NOTICE: Duration = Duration::from_hours(24);

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    window: StreamWindow,
    /// When the oldest message expires, in seconds since 1970.
    expires: Option<u64>,
}

/// When the oldest message of a consumer expires.
pub(crate) fn deadline(progress: &ConsumerProgress) -> Option<SystemTime> {
    let window = progress.window.as_ref()?;
    SystemTime::now().checked_add(window.max_age?.saturating_sub(window.oldest?))
}

/// Reports messages that have used half of their time, or that wait for a consumer that is paused or has no process.
#[must_use]
pub fn expiring(progress: &ConsumerProgress, paused: bool, runs: bool) -> Option<Problem> {
    let window = progress.window.as_ref()?;
    let (age, left) = (
        window.oldest?,
        window.max_age?.saturating_sub(window.oldest?),
    );
    (age > left || (paused || !runs) && left < NOTICE).then_some(Problem::MessagesExpiring {
        consumer: progress.name.clone(),
        count: window.pending + window.ack_pending,
        at: deadline(progress)?,
        paused,
    })
}

/// The loss that operators have not acknowledged, including that since the last checkpoint.
#[must_use]
pub fn expired(expiry: &Expiry, progress: Option<&ConsumerProgress>) -> Option<Problem> {
    let window = progress.and_then(|progress| progress.window.as_ref());
    let count = expiry.lost + window.map_or(0, |now| lost_since(&expiry.checkpoint, now));
    (count > 0).then(|| Problem::MessagesExpired {
        consumer: expiry.consumer.clone(),
        count,
        since: expiry.lost_at.filter(|_| expiry.lost > 0),
    })
}

/// Counts the loss since the consumer's last checkpoint, and stores a new checkpoint.
///
/// Unless the caller `follows` the backlog, the new checkpoint is empty. Otherwise messages that are handled in time could
/// count as lost much later.
pub async fn record(
    store: &impl RuntimeStore,
    last: Option<&Expiry>,
    progress: &ConsumerProgress,
    follows: bool,
) -> Result<(), StoreError> {
    let Some(window) = progress
        .window
        .as_ref()
        .filter(|_| follows || last.is_some())
    else {
        return Ok(());
    };
    let old = last.map(|last| last.checkpoint.as_str());
    let lost = old.map_or(0, |old| lost_since(old, window));
    let checkpoint = follows.then(|| Checkpoint {
        window: window.clone(),
        expires: deadline(progress).map(unix_seconds),
    });
    let new = serde_json::to_string(&checkpoint).unwrap_or_default();
    if old != Some(&new)
        && store
            .save_checkpoint(&progress.name, old, &new, lost)
            .await?
        && lost > 0
    {
        tracing::error!(
            consumer = progress.name,
            stream = progress.stream,
            messages = lost,
            "the stream has deleted messages before the consumer handled them; raise the stream's limits"
        );
    }
    Ok(())
}

fn lost_since(checkpoint: &str, now: &StreamWindow) -> u64 {
    let Ok(Checkpoint {
        window: then,
        expires,
    }) = serde_json::from_str(checkpoint)
    else {
        return 0;
    };
    let Some(deliveries) = now.deliveries.checked_sub(then.deliveries) else {
        return 0;
    };
    if then.generation != now.generation {
        return 0;
    }
    let is_replaced = now.first_sequence > then.last_sequence;
    let remaining = |count| if is_replaced { 0 } else { count };
    let mut lost = then
        .pending
        .saturating_sub(deliveries + remaining(now.pending));
    // A delivered message is also acknowledged without another delivery, so it counts only after its deadline.
    if deliveries == 0 && expires.is_some_and(|at| at <= unix_seconds(SystemTime::now())) {
        lost += then.ack_pending.saturating_sub(remaining(now.ack_pending));
    }
    lost.min(now.first_sequence.saturating_sub(then.first_sequence))
}

fn unix_seconds(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window([first, last, deliveries, pending, ack_pending]: [u64; 5]) -> StreamWindow {
        StreamWindow {
            first_sequence: first,
            last_sequence: last,
            deliveries,
            pending,
            ack_pending,
            ..StreamWindow::default()
        }
    }

    #[test]
    fn only_deleted_messages_count() {
        let lost = |expires, now| {
            let window = window([1, 20, 5, 10, 2]);
            let checkpoint = serde_json::to_string(&Checkpoint { window, expires }).unwrap();
            lost_since(&checkpoint, &now)
        };
        assert_eq!(
            lost(None, window([21, 20, 15, 0, 0])),
            0,
            "all were delivered"
        );
        assert_eq!(
            lost(None, window([1, 20, 5, 0, 2])),
            0,
            "nothing was deleted"
        );
        assert_eq!(lost(None, window([9, 20, 5, 6, 0])), 4);
        assert_eq!(lost(Some(0), window([9, 20, 5, 6, 0])), 6);
        assert_eq!(
            lost(None, window([21, 40, 8, 20, 0])),
            7,
            "new ones hide nothing"
        );
        let recreated = StreamWindow {
            generation: "another".to_owned(),
            ..window([21, 20, 5, 0, 0])
        };
        assert_eq!(lost(Some(0), recreated), 0);
    }
}
