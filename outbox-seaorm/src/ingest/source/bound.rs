//! Limits the size of a queue that a transfer fills. While the queue is full, further messages stay in the broker.
//!
//! A queue is full if it has too many unread messages. An ordered consumer also reads the messages that must wait for
//! an earlier message of their key, and marks them as blocked. So the blocked messages have the same limit. That second
//! limit is lifted while the queue's first message is stuck. Otherwise the messages behind one dead message would fill
//! the queue, and stop all keys.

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
/// A message that is first in the queue for this long probably waits for a retry or an operator. The limit on blocked
/// messages is then lifted, so that the messages of other keys still enter the queue.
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

/// The queue's first message, and the time at which a count first found it in that position.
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
