//! The buffer between a queue and the pulls of its subscription.
//!
//! The buffer holds messages that are claimed for this process and not yet pulled. They come from a fetch, or directly
//! from a transaction of this process that has stored or released them.
//!
//! | state | begins with | the buffer accepts |
//! |---|---|---|
//! | a pull waits | [`begin_pull`](PrefetchBuffer::begin_pull) | all messages |
//! | between pulls | a [`take`](PrefetchBuffer::take) that returns messages | only prefetched messages |
//! | closed | [`close`](PrefetchBuffer::close) | no message |

use std::{collections::VecDeque, sync::Arc, time::Duration};

use outbox_core::broker::DeliveryMode;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::stored::ClaimedMessage;

/// A subscription prefetches only if it has last got messages within this time. After this time without a pull, the
/// subscription also returns its buffered messages to the queue.
const ACTIVE_WITHIN: Duration = Duration::from_secs(1);
/// The largest number of messages that one fetch prefetches.
const MAX_PREFETCH: usize = 100;
/// A consumer with order or slots prefetches only about as many messages as it handles in this time. While a message
/// waits in the buffer, it blocks its ordering key and takes its slot.
const CONTROLLED_PREFETCH_TIME: Duration = Duration::from_millis(200);

/// The reason for which messages were claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimedFor {
    /// A pull was waiting. The buffer refuses the messages if that pull has returned meanwhile.
    WaitingPull,
    /// The subscription expects further pulls. The buffer keeps the messages for those pulls.
    Prefetch,
}

/// The messages that are claimed for one subscription and not yet pulled.
#[derive(Debug)]
pub(crate) struct PrefetchBuffer {
    pub(crate) queue: Arc<str>,
    pub(crate) ack_wait: Duration,
    pub(super) mode: DeliveryMode,
    state: Mutex<PrefetchState>,
    added: Notify,
    /// The signal that a notification has named this queue.
    pub(crate) wakes: watch::Sender<()>,
}

#[derive(Debug)]
struct PrefetchState {
    messages: VecDeque<BufferedMessage>,
    /// The number of messages that the waiting pull wants. It is zero between pulls.
    demand: usize,
    /// A closed buffer refuses all messages until the next pull.
    is_closed: bool,
    /// The time at which the latest batch of messages was claimed.
    last_batch_at: Instant,
    last_batch_size: usize,
    /// The time at which a pull last began or took messages.
    pulled_at: Instant,
}

#[derive(Debug)]
struct BufferedMessage {
    message: ClaimedMessage,
    claimed_at: Instant,
}

impl PrefetchBuffer {
    pub(super) fn new(queue: Arc<str>, ack_wait: Duration, mode: DeliveryMode) -> Self {
        Self {
            queue,
            ack_wait,
            mode,
            state: Mutex::new(PrefetchState {
                messages: VecDeque::new(),
                demand: 0,
                is_closed: false,
                last_batch_at: Instant::now(),
                last_batch_size: 0,
                pulled_at: Instant::now(),
            }),
            added: Notify::new(),
            wakes: watch::Sender::default(),
        }
    }

    /// Records that a pull waits for `demand` messages. The demand lasts until the pull takes messages.
    pub(crate) fn begin_pull(&self, demand: usize) {
        let mut state = self.state.lock();
        state.demand = demand;
        state.is_closed = false;
        state.pulled_at = Instant::now();
    }

    /// Returns the number of messages that the waiting pull still lacks.
    pub(super) fn room(&self) -> usize {
        let state = self.state.lock();
        state.demand.saturating_sub(state.messages.len())
    }

    /// Returns the number of messages that the next fetch may claim, even if the pull wants fewer.
    ///
    /// The number doubles with each batch while the handlers keep up, and is zero for slow handlers.
    pub(crate) fn prefetch_size(&self) -> usize {
        let state = self.state.lock();
        let elapsed = state.last_batch_at.elapsed();
        let growth = match self.mode {
            _ if elapsed >= ACTIVE_WITHIN => 0.0,
            DeliveryMode::Plain => 2.0,
            _ => CONTROLLED_PREFETCH_TIME.div_duration_f64(elapsed).min(2.0),
        };
        ((state.last_batch_size as f64 * growth) as usize).min(MAX_PREFETCH)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().messages.is_empty()
    }

    /// Returns whether less than half of the last batch is left, so that the next fetch should begin now.
    pub(crate) fn is_running_low(&self) -> bool {
        let state = self.state.lock();
        state.messages.len() < state.last_batch_size / 2
    }

    /// Adds claimed messages, unless the buffer refuses them in its present state.
    ///
    /// Returns the numbers of the refused messages. The caller returns those messages to the queue.
    pub(crate) fn add(
        &self,
        messages: Vec<ClaimedMessage>,
        claimed_at: Instant,
        claimed_for: ClaimedFor,
    ) -> Vec<i64> {
        if messages.is_empty() {
            return Vec::new();
        }
        let mut state = self.state.lock();
        let pull_has_returned = claimed_for == ClaimedFor::WaitingPull && state.demand == 0;
        if state.is_closed || pull_has_returned {
            return messages.iter().map(|message| message.seq).collect();
        }
        state.last_batch_at = claimed_at;
        state.last_batch_size = messages.len();
        let buffered = messages.into_iter().map(|message| BufferedMessage {
            message,
            claimed_at,
        });
        state.messages.extend(buffered);
        drop(state);
        self.added.notify_one();
        Vec::new()
    }

    /// Takes up to `demand` messages. If there is at least one, the pull no longer counts as waiting.
    pub(crate) fn take(&self, demand: usize) -> Vec<ClaimedMessage> {
        let mut state = self.state.lock();
        let count = demand.min(state.messages.len());
        if count > 0 {
            state.demand = 0;
            state.pulled_at = Instant::now();
        }
        let taken = state.messages.drain(..count);
        taken.map(|buffered| buffered.message).collect()
    }

    /// Takes all messages, and refuses further messages until the next pull.
    pub(crate) fn close(&self) -> Vec<ClaimedMessage> {
        let mut state = self.state.lock();
        state.demand = 0;
        state.is_closed = true;
        drop(state);
        self.take(usize::MAX)
    }

    /// Removes the messages whose claims are halfway to their expiry, which comes after `ack_wait`. Removes all
    /// messages if the consumer has stopped pulling.
    ///
    /// Returns the numbers of the messages that the caller must return to the queue. A message whose claim has expired
    /// is not among them, because another process can already have claimed that message.
    pub(crate) fn remove_stale(&self) -> Vec<i64> {
        let mut state = self.state.lock();
        let has_stopped_pulling = state.demand == 0 && state.pulled_at.elapsed() > ACTIVE_WITHIN;
        let mut to_return = Vec::new();
        state.messages.retain(|buffered| {
            let age = buffered.claimed_at.elapsed();
            let stays = !has_stopped_pulling && age <= self.ack_wait / 2;
            if !stays && age < self.ack_wait {
                to_return.push(buffered.message.seq);
            }
            stays
        });
        to_return
    }

    /// Waits until messages were added.
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }
}
