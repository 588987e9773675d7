//! The registry of the subscriptions of this process.
//!
//! Notifications use the registry to wake subscriptions. A transaction that stores or releases messages uses it to find
//! the pulls that wait, and claims messages for those pulls. That saves their fetch.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use outbox_core::broker::DeliveryMode;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{broadcast::BroadcastBuffer, prefetch::PrefetchBuffer};

/// The name under which a notification says that a process has stored a reply. No queue can have this name.
pub(crate) const STORED_REPLIES: &str = "(replies)";

/// The subscriptions of this process. A subscription is registered for as long as its buffer lives.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    buffers: Mutex<Vec<Weak<PrefetchBuffer>>>,
    broadcasts: Mutex<Vec<Weak<BroadcastBuffer>>>,
    /// The time of the last call of [`wake_all`](Self::wake_all).
    changes: watch::Sender<Option<Instant>>,
    /// The signal for the one loop that serves the callers who wait for replies.
    pub(crate) replies_stored: Notify,
}

/// A pull that waits for messages.
pub(crate) struct WaitingPull {
    pub(crate) buffer: Arc<PrefetchBuffer>,
    /// The number of messages that the pull still accepts.
    pub(crate) room: usize,
}

impl Subscriptions {
    /// Registers a subscription to a queue, and returns its buffer.
    pub(crate) fn add(
        &self,
        queue: &Arc<str>,
        ack_wait: Duration,
        mode: DeliveryMode,
    ) -> Arc<PrefetchBuffer> {
        let buffer = Arc::new(PrefetchBuffer::new(Arc::clone(queue), ack_wait, mode));
        let mut buffers = self.buffers.lock();
        buffers.retain(|buffer| buffer.strong_count() > 0);
        buffers.push(Arc::downgrade(&buffer));
        buffer
    }

    /// Registers the subscription of a consumer that runs on every instance.
    pub(crate) fn add_broadcast(&self, buffer: &Arc<BroadcastBuffer>) {
        let mut broadcasts = self.broadcasts.lock();
        broadcasts.retain(|buffer| buffer.strong_count() > 0);
        broadcasts.push(Arc::downgrade(buffer));
    }

    /// Returns the buffers of the consumers that run on every instance.
    pub(crate) fn broadcasts(&self) -> Vec<Arc<BroadcastBuffer>> {
        let broadcasts = self.broadcasts.lock();
        broadcasts.iter().filter_map(Weak::upgrade).collect()
    }

    /// Makes all subscriptions poll their queues. The caller does not know which queues have changed.
    pub(crate) fn wake_all(&self) {
        self.changes.send_replace(Some(Instant::now()));
        self.replies_stored.notify_one();
    }

    /// Makes the subscriptions to `queues` fetch.
    pub(crate) fn wake(&self, queues: &[&str]) {
        if queues.contains(&STORED_REPLIES) {
            self.replies_stored.notify_one();
        }
        for buffer in self.buffers.lock().iter().filter_map(Weak::upgrade) {
            if queues.contains(&&*buffer.queue) {
                buffer.wakes.send_replace(());
            }
        }
    }

    /// Returns a receiver that changes with each call of [`wake_all`](Self::wake_all), and holds the time of that call.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<Instant>> {
        self.changes.subscribe()
    }

    /// Returns a pull that waits for messages of `queue`.
    pub(crate) fn waiting_pull(&self, queue: &str) -> Option<WaitingPull> {
        self.waiting_pulls()
            .into_iter()
            .find(|pull| *pull.buffer.queue == *queue)
    }

    /// Returns the pulls that can get new messages without a fetch, at most one per queue.
    ///
    /// Consumers with order or slots are left out, because only a fetch checks whether a new message has to wait.
    pub(crate) fn plain_waiting_pulls(&self) -> Vec<WaitingPull> {
        let mut pulls = self.waiting_pulls();
        pulls.sort_by(|one, other| one.buffer.queue.cmp(&other.buffer.queue));
        pulls.dedup_by(|one, other| one.buffer.queue == other.buffer.queue);
        pulls.retain(|pull| pull.buffer.mode == DeliveryMode::Plain);
        pulls
    }

    fn waiting_pulls(&self) -> Vec<WaitingPull> {
        let buffers = self.buffers.lock();
        buffers
            .iter()
            .filter_map(Weak::upgrade)
            .map(|buffer| WaitingPull {
                room: buffer.room(),
                buffer,
            })
            .filter(|pull| pull.room > 0)
            .collect()
    }
}
