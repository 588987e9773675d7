//! Polls a queue that had nothing to fetch. The idle queues of a process share one query, which reads only their rows.
//!
//! A queue's row shows new messages, but does not show a claim that becomes due. So an idle queue that can have claims
//! also fetches from time to time.

use std::time::Duration;

use outbox_core::error::StoreError;
use tokio::time::Instant;

use super::fetch::FetchOutcome;
use crate::{
    queue::{
        consumer_queue::Queue,
        queue_row::{self, QueueRow, QueueState},
    },
    state::poll_rate::{IDLE, Poller},
};

/// The time between two polls while notifications arrive. Such a poll is needed only if a notification was lost.
const POLL_WITH_NOTIFICATIONS: Duration = Duration::from_secs(15);

/// Returns the time between two polls of a queue.
pub(super) fn poll_interval(queue: &Queue) -> Duration {
    let inner = &queue.store.inner;
    if inner.notifier.is_receiving() {
        return POLL_WITH_NOTIFICATIONS.min(queue.ack_wait);
    }
    inner.poll_rate.interval(&Poller::Queues).unwrap_or(IDLE)
}

/// The facts from which a poll decides whether an idle queue needs a fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct IdleQueue {
    /// The time at which the last poll or fetch began.
    pub(super) polled_at: Instant,
    fetched_at: Instant,
    /// The time from one fetch to the next, while the queue can have claims. Another process can make a claim due
    /// without a notification, and only a fetch finds that claim.
    claims_interval: Duration,
    /// The [`FetchOutcome::settled_seq`] of the last fetch.
    settled_seq: Option<i64>,
}

impl IdleQueue {
    /// Returns the idle state after a fetch that has left no message to claim.
    ///
    /// Returns `None` if the process gets notifications and the queue can still have claims. Polls are then rare, and
    /// each must be a fetch, because only a fetch finds a claim that has become due.
    pub(super) fn after(queue: &Queue, fetched: &FetchOutcome, began: Instant) -> Option<Self> {
        let has_notifications = queue.store.inner.notifier.is_receiving();
        if has_notifications && fetched.settled_seq.is_none() {
            return None;
        }
        let claims_interval = if has_notifications {
            Duration::ZERO
        } else {
            fetched.due_in.map_or(IDLE, |due_in| due_in.min(IDLE))
        };
        Some(Self {
            polled_at: began,
            fetched_at: began,
            claims_interval,
            settled_seq: fetched.settled_seq,
        })
    }

    /// Reads the queue's row with the query that all idle queues of this process share. A result is used only if its
    /// query began after `changed_at`, and after the previous poll.
    ///
    /// Returns the new idle state, or `None` if the queue needs a fetch.
    pub(super) async fn poll(
        self,
        queue: &Queue,
        changed_at: Option<Instant>,
    ) -> Result<Option<Self>, StoreError> {
        let after = changed_at.map_or(self.polled_at, |at| at.max(self.polled_at));
        let polled =
            queue_row::read_shared(&queue.store, &queue.name, after, QueueRow::read).await?;
        let stays_idle = polled
            .row
            .is_some_and(|row| row.has_subjects(&queue.subjects) && self.stays_idle(&row));
        Ok(stays_idle.then_some(Self {
            polled_at: polled.read_at,
            ..self
        }))
    }

    fn stays_idle(&self, row: &QueueRow) -> bool {
        if row.is_drained() {
            return true;
        }
        if row.state != QueueState::Live || row.unread() > 0 {
            return false;
        }
        // If the last fetch found no claims and no message has arrived since, only `repair` can make a message
        // deliverable. So such a queue fetches rarely.
        let fetch_interval = if self.settled_seq == Some(row.last_seq) {
            POLL_WITH_NOTIFICATIONS
        } else {
            self.claims_interval
        };
        self.fetched_at.elapsed() < fetch_interval
    }
}
