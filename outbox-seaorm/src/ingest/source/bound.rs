//! Keeps a backlog in its broker: a transfer adds nothing to a full queue.
//!
//! An ordered consumer reads past busy keys, so its blocked messages have the same bound. That second bound is lifted while the
//! queue's first message does not move. Otherwise one dead message would stop all keys.

use std::time::Duration;

use outbox_core::error::StoreError;
use tokio::time::Instant;

use crate::{
    SeaOrm,
    queue::{Level, consumer_queue::Queue, progress},
};

/// The most unread messages of a queue. It also limits the messages that wait for an earlier one of their key.
pub(super) const LIMIT: u64 = 5_000;
/// Counting blocked messages reads each of them.
const COUNT_EVERY: Duration = Duration::from_millis(500);
/// If the first message stays for so long, it waits for a retry or an operator. Its key must not stop the other keys.
const STUCK: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Bound {
    /// The last count of blocked messages, and its time.
    blocked: Option<(u64, Instant)>,
    /// The number of the queue's first message, and since when it is the first.
    first: Option<(i64, Instant)>,
}

impl Bound {
    /// Whether `count` more messages fit into the queue.
    pub(super) async fn has_room(
        &mut self,
        store: &SeaOrm,
        queue: &str,
        level: &Level,
        count: usize,
        is_ordered: bool,
    ) -> Result<bool, StoreError> {
        if level.unread + count as u64 > LIMIT {
            return Ok(false);
        }
        if !is_ordered || level.is_drained {
            return Ok(true);
        }
        // An ordered consumer reads past the messages of busy keys, so few of its messages are unread.
        if self
            .blocked
            .is_none_or(|(_, at)| at.elapsed() > COUNT_EVERY)
        {
            let progress = progress::count(&Queue::named(store, queue)).await?;
            let blocked = progress.blocked;
            let first = progress.first_seq;
            self.blocked = Some((blocked, Instant::now()));
            if self.first.is_none_or(|(known, _)| known != first) {
                self.first = Some((first, Instant::now()));
            }
        }
        let is_stuck = self.first.is_some_and(|(_, since)| since.elapsed() > STUCK);
        Ok(is_stuck || self.blocked.is_none_or(|(blocked, _)| blocked < LIMIT))
    }
}
