//! The messages that one instance has read from the stream and not settled. They exist only in its memory.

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

/// No further messages are read while so many wait for their retry.
const MAX_RETRIES: usize = 10_000;
/// The longest delay of a retry, so that adding it to a time cannot overflow.
const LONGEST_DELAY: Duration = Duration::from_hours(24 * 365);

#[derive(Debug)]
pub(crate) struct BroadcastBuffer {
    pub(crate) state: Mutex<State>,
    /// Messages were read, or returned for a retry.
    pub(crate) added: Notify,
    /// The stream has new messages, or there is room for them.
    pub(crate) read: Notify,
    clock: Clock,
    /// The time of the opening by the system's clock, which can jump, and by one that cannot.
    opened: (SystemTime, Instant),
}

#[derive(Debug, Default)]
pub(crate) struct State {
    /// The stream is read up to this number.
    pub(crate) read_seq: i64,
    /// The stream's last number at the last read.
    pub(crate) last_seq: i64,
    pub(crate) unread: VecDeque<StoredMessage>,
    /// Why the last read has failed.
    pub(crate) error: Option<String>,
    /// Messages and their deliveries so far, by due time and number.
    retries: BTreeMap<(SystemTime, u64), (StoredMessage, u64)>,
    running: u64,
}

impl State {
    pub(crate) fn has_room(&self) -> bool {
        self.unread.is_empty() && self.retries.len() < MAX_RETRIES
    }
}

impl BroadcastBuffer {
    pub(crate) fn new(read_seq: i64, clock: Clock) -> Self {
        Self {
            state: Mutex::new(State {
                read_seq,
                last_seq: read_seq,
                ..State::default()
            }),
            added: Notify::new(),
            read: Notify::new(),
            clock,
            opened: (SystemTime::now(), Instant::now()),
        }
    }

    fn now(&self) -> SystemTime {
        match &self.clock {
            Clock::Manual(clock) => clock.now(),
            Clock::Database => self.opened.0 + self.opened.1.elapsed(),
        }
    }

    /// Takes up to `demand` messages: due retries first.
    pub(crate) fn take(
        self: &Arc<Self>,
        demand: usize,
        in_flight: &InFlightToken,
    ) -> Vec<Delivered> {
        let (now, mut state, mut taken) = (self.now(), self.state.lock(), Vec::new());
        while taken.len() < demand {
            let due = state.retries.first_entry().filter(|it| it.key().0 <= now);
            let due = due.map(|entry| entry.remove());
            let Some((stored, before)) = due.or_else(|| Some((state.unread.pop_front()?, 0)))
            else {
                break;
            };
            state.running += 1;
            taken.push(Delivered {
                message: stored.message.clone(),
                origin: stored.origin.clone(),
                deliveries: before + 1,
                replay: None,
                handle: Box::new(BroadcastDelivery {
                    tail: Arc::clone(self),
                    stored,
                    deliveries: before + 1,
                    _in_flight: in_flight.clone(),
                }),
            });
        }
        if state.has_room() && state.read_seq < state.last_seq {
            self.read.notify_one();
        }
        taken
    }

    /// The time until the next retry.
    pub(crate) fn next_due(&self) -> Option<Duration> {
        let (due, _) = *self.state.lock().retries.first_key_value()?.0;
        Some(due.duration_since(self.now()).unwrap_or_default())
    }

    /// Messages that are not read yet count with those of other subjects.
    pub(crate) fn backlog(&self) -> ConsumerBacklog {
        let state = self.state.lock();
        let ahead = u64::try_from(state.last_seq - state.read_seq).unwrap_or_default();
        let mut backlog = ConsumerBacklog::default();
        backlog.pending = ahead + state.unread.len() as u64;
        backlog.ack_pending = state.running + state.retries.len() as u64;
        backlog
    }

    #[cfg(feature = "testing")]
    pub(crate) fn read_seq(&self) -> i64 {
        self.state.lock().read_seq
    }
}

/// A delivered message. It is settled when this is dropped.
#[derive(Debug)]
pub(crate) struct BroadcastDelivery {
    tail: Arc<BroadcastBuffer>,
    stored: StoredMessage,
    deliveries: u64,
    _in_flight: InFlightToken,
}

#[async_trait]
impl DeliveryHandle for BroadcastDelivery {
    async fn ack(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        let key = (
            self.tail.now() + delay.min(LONGEST_DELAY),
            self.stored.origin.sequence,
        );
        let retry = (self.stored.clone(), self.deliveries);
        self.tail.state.lock().retries.insert(key, retry);
        self.tail.added.notify_one();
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
        self.tail.state.lock().running -= 1;
    }
}
