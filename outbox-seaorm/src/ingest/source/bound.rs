//! Keeps a backlog in its broker: a transfer adds nothing to a full queue.
//!
//! An ordered consumer claims the messages of busy keys as blocked, so its blocked messages need the same bound. That
//! second bound is lifted while the queue's first message does not move. Otherwise one dead message would stop all keys.

use std::time::Duration;

use outbox_core::{broker::SourceSpec, error::StoreError};
use tokio::time::Instant;

use crate::{
    SeaOrm,
    queue::{Level, consumer_queue::Queue, progress},
};

/// The largest number of unread messages in a queue. The same limit applies to the blocked messages.
pub(super) const LIMIT: u64 = 5_000;
/// The blocked messages are counted at most once in this time, because a count reads each of their claims.
const COUNT_EVERY: Duration = Duration::from_millis(500);
/// A message that stays first for this time waits for a retry or an operator. Its key must not stop the other keys.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The observations from which a transfer decides whether its queue is full.
#[derive(Debug, Default)]
pub(super) struct Bound {
    blocked: Option<BlockedCount>,
    first: Option<FirstMessage>,
}

#[derive(Debug, Clone, Copy)]
struct BlockedCount {
    count: u64,
    counted_at: Instant,
}

/// The queue's first message, and the time at which a count first found it in that place.
#[derive(Debug, Clone, Copy)]
struct FirstMessage {
    seq: i64,
    since: Instant,
}

impl Bound {
    /// Returns whether `count` more messages fit into the queue of the consumer `spec`.
    pub(super) async fn has_room(
        &mut self,
        store: &SeaOrm,
        spec: &SourceSpec,
        level: &Level,
        count: usize,
    ) -> Result<bool, StoreError> {
        if level.unread + count as u64 > LIMIT {
            return Ok(false);
        }
        if !spec.ordered || level.is_drained {
            return Ok(true);
        }
        if self
            .blocked
            .is_none_or(|blocked| blocked.counted_at.elapsed() > COUNT_EVERY)
        {
            let progress = progress::count(&Queue::named(store, spec.name.as_str())).await?;
            self.blocked = Some(BlockedCount {
                count: progress.blocked,
                counted_at: Instant::now(),
            });
            if self
                .first
                .is_none_or(|first| first.seq != progress.first_seq)
            {
                self.first = Some(FirstMessage {
                    seq: progress.first_seq,
                    since: Instant::now(),
                });
            }
        }
        let is_stuck = self
            .first
            .is_some_and(|first| first.since.elapsed() > STUCK_AFTER);
        Ok(is_stuck || self.blocked.is_none_or(|blocked| blocked.count < LIMIT))
    }
}
