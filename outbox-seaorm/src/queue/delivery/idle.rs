//! A queue that has nothing to fetch. The idle queues of a process share one poll, which reads only their rows.
//!
//! A queue's row shows new messages, but no claim that becomes due. So a queue with claims also fetches from time to time.

use std::time::Duration;

use outbox_core::error::StoreError;
use tokio::time::Instant;

use super::fetch::Fetched;
use crate::{
    queue::{
        consumer_queue::Queue,
        queue_row::{self, QueueRow, QueueState},
    },
    state::poll_rate::{IDLE, Poller},
};

/// How often a queue is looked into, in case a notification was lost.
const POLL_WITH_NOTIFICATIONS: Duration = Duration::from_secs(15);

/// The time between two polls of a queue.
pub(super) fn poll_interval(queue: &Queue) -> Duration {
    let inner = &queue.store.inner;
    if inner.notifier.is_receiving() {
        return POLL_WITH_NOTIFICATIONS.min(queue.ack_wait);
    }
    inner.poll_rate.interval(&Poller::Queues).unwrap_or(IDLE)
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Idle {
    /// When the last poll or fetch began.
    pub(super) seen_at: Instant,
    fetched_at: Instant,
    /// A fetch looks for due claims after this time. Another process can make a claim due without a notification.
    claims_interval: Duration,
    /// See [`Fetched::settled_seq`].
    settled_seq: Option<i64>,
}

impl Idle {
    /// The state after a fetch that has left no message. `None` if each poll needs a fetch anyway.
    pub(super) fn after(queue: &Queue, fetched: &Fetched, began: Instant) -> Option<Self> {
        let claims_interval = match queue.store.inner.notifier.is_receiving() {
            true if fetched.settled_seq.is_none() => return None,
            true => Duration::ZERO,
            false => fetched.due_in.map_or(IDLE, |due| due.min(IDLE)),
        };
        Some(Self {
            seen_at: began,
            fetched_at: began,
            claims_interval,
            settled_seq: fetched.settled_seq,
        })
    }

    /// Reads the queue's row with a poll that has begun after `changed_at`. `None` if the queue needs a fetch.
    pub(super) async fn poll(
        self,
        queue: &Queue,
        changed_at: Option<Instant>,
    ) -> Result<Option<Self>, StoreError> {
        let after = changed_at.map_or(self.seen_at, |at| at.max(self.seen_at));
        let (head, seen_at) =
            queue_row::shared(&queue.store, &queue.name, after, QueueRow::read).await?;
        let lasts = head.is_some_and(|head| head.has_all(&queue.subjects) && self.lasts(&head));
        Ok(lasts.then_some(Self { seen_at, ..self }))
    }

    fn lasts(&self, head: &QueueRow) -> bool {
        let has_unread = head.state != QueueState::Live || head.delivered_seq < head.last_seq;
        // Only new messages and the repair of a queue add claims.
        let interval = match self.settled_seq == Some(head.last_seq) {
            true => POLL_WITH_NOTIFICATIONS,
            false => self.claims_interval,
        };
        head.is_drained() || !has_unread && self.fetched_at.elapsed() < interval
    }
}
