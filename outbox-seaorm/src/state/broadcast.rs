//! The buffer of a consumer that runs on every instance.
//!
//! The buffer holds the messages that this instance has read from the stream and has not settled. No table records
//! them, so their retries also wait in memory.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use outbox_core::broker::{BrokerError, ConsumerBacklog, Delivered, DeliveryHandle};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{in_flight::InFlightToken, stored::StoredMessage};
use crate::Clock;

/// The task that reads the stream pauses while this number of messages wait for their retry, which bounds the memory.
const MAX_RETRIES: usize = 10_000;
/// The same bound in bytes.
const MAX_RETRY_BYTES: usize = 32 << 20;
/// The longest delay of a retry, so that adding the delay to a time cannot overflow.
const LONGEST_DELAY: Duration = Duration::from_hours(24 * 365);

/// The messages of one consumer that runs on every instance. A reader task fills the buffer, and pulls empty it.
#[derive(Debug)]
pub(crate) struct BroadcastBuffer {
    pub(crate) state: Mutex<BroadcastState>,
    /// The signal for the pull that messages were read, or were returned for a retry.
    pub(crate) added: Notify,
    /// The signal for the reader that the stream has new messages, or that the buffer has room again.
    pub(crate) wake_reader: Notify,
    clock: Clock,
    /// The system's time when the buffer was created.
    created_at: SystemTime,
    /// The monotonic time when the buffer was created. Due times count from here, because the system's time can jump.
    created_instant: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct BroadcastState {
    /// The stream is read up to this number.
    pub(crate) read_seq: i64,
    /// The stream's last number at the last read.
    pub(crate) last_seq: i64,
    /// The messages that wait for their first delivery.
    pub(crate) undelivered: VecDeque<StoredMessage>,
    /// The error of the last read, if that read has failed.
    pub(crate) error: Option<String>,
    retries: BTreeMap<RetryKey, BroadcastMessage>,
    retry_bytes: usize,
    /// The number of deliveries whose handle still exists.
    running: u64,
}

/// The order of retries: by due time, and then by the message's number in the stream.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RetryKey {
    due_at: SystemTime,
    sequence: u64,
}

#[derive(Debug, Clone)]
struct BroadcastMessage {
    stored: StoredMessage,
    /// The number of deliveries so far.
    deliveries: u64,
}

impl BroadcastState {
    pub(crate) fn has_room(&self) -> bool {
        self.undelivered.is_empty()
            && self.retries.len() < MAX_RETRIES
            && self.retry_bytes < MAX_RETRY_BYTES
    }

    fn add_retry(&mut self, key: RetryKey, retry: BroadcastMessage) {
        let size = retry.stored.message.size();
        if self.retries.insert(key, retry).is_none() {
            self.retry_bytes += size;
        }
    }

    /// Removes the first retry that is due, or else the first new message.
    fn pop(&mut self, now: SystemTime) -> Option<BroadcastMessage> {
        if let Some(retry) = self.retries.first_entry()
            && retry.key().due_at <= now
        {
            let retry = retry.remove();
            self.retry_bytes -= retry.stored.message.size();
            return Some(retry);
        }
        let stored = self.undelivered.pop_front()?;
        Some(BroadcastMessage {
            stored,
            deliveries: 0,
        })
    }
}

impl BroadcastBuffer {
    pub(crate) fn new(read_seq: i64, clock: Clock) -> Self {
        Self {
            state: Mutex::new(BroadcastState {
                read_seq,
                last_seq: read_seq,
                ..BroadcastState::default()
            }),
            added: Notify::new(),
            wake_reader: Notify::new(),
            clock,
            created_at: SystemTime::now(),
            created_instant: Instant::now(),
        }
    }

    fn now(&self) -> SystemTime {
        match &self.clock {
            Clock::Manual(clock) => clock.now(),
            Clock::Database => self.created_at + self.created_instant.elapsed(),
        }
    }

    /// Takes up to `demand` messages. Due retries come before new messages.
    pub(crate) fn take(
        self: &Arc<Self>,
        demand: usize,
        in_flight: &InFlightToken,
    ) -> Vec<Delivered> {
        let now = self.now();
        let mut state = self.state.lock();
        let mut taken = Vec::new();
        while taken.len() < demand
            && let Some(mut message) = state.pop(now)
        {
            message.deliveries += 1;
            state.running += 1;
            taken.push(Delivered {
                message: message.stored.message.clone(),
                origin: message.stored.origin.clone(),
                deliveries: message.deliveries,
                replay: None,
                handle: Box::new(BroadcastDelivery {
                    buffer: Arc::clone(self),
                    message,
                    _in_flight: in_flight.clone(),
                }),
            });
        }
        if state.has_room() && state.read_seq < state.last_seq {
            self.wake_reader.notify_one();
        }
        taken
    }

    /// Returns the time until the next retry is due.
    pub(crate) fn next_due(&self) -> Option<Duration> {
        let due_at = self.state.lock().retries.keys().next()?.due_at;
        Some(due_at.duration_since(self.now()).unwrap_or_default())
    }

    /// Counts the unsettled messages. All unread messages of the stream count, also those of other subjects.
    pub(crate) fn backlog(&self) -> ConsumerBacklog {
        let state = self.state.lock();
        let unread = u64::try_from(state.last_seq - state.read_seq).unwrap_or_default();
        let mut backlog = ConsumerBacklog::default();
        backlog.pending = unread + state.undelivered.len() as u64;
        backlog.ack_pending = state.running + state.retries.len() as u64;
        backlog
    }

    #[cfg(feature = "testing")]
    pub(crate) fn read_seq(&self) -> i64 {
        self.state.lock().read_seq
    }
}

/// One delivery from a [`BroadcastBuffer`]. Dropping it settles the message, unless `nak` has scheduled a retry.
#[derive(Debug)]
struct BroadcastDelivery {
    buffer: Arc<BroadcastBuffer>,
    message: BroadcastMessage,
    _in_flight: InFlightToken,
}

#[async_trait]
impl DeliveryHandle for BroadcastDelivery {
    async fn ack(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        let key = RetryKey {
            due_at: self.buffer.now() + delay.min(LONGEST_DELAY),
            sequence: self.message.stored.origin.sequence,
        };
        let retry = self.message.clone();
        self.buffer.state.lock().add_retry(key, retry);
        self.buffer.added.notify_one();
        Ok(())
    }

    async fn in_progress(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn terminate(&self, _: &str) -> Result<(), BrokerError> {
        Ok(())
    }
}

impl Drop for BroadcastDelivery {
    fn drop(&mut self) {
        self.buffer.state.lock().running -= 1;
    }
}
