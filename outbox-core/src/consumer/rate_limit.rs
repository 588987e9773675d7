//! The rate limiter spaces the calls of a consumer across all its processes.
//!
//! Time is divided into slots of one call each, and the live processes take the slots in turn. So the calls of all
//! processes are evenly spaced, and the processes need to agree only on the clock, and on the order of their turns.

use std::time::{Duration, SystemTime};

use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep},
};
use uuid::Uuid;

use crate::store::{Process, RuntimeStore};

/// The processes are counted again when the last count is older than this.
const SHARE_AGE: Duration = Duration::from_secs(1);
/// The longest sleep before the processes are counted again. If another process has ended meanwhile, this process can
/// get an earlier slot.
const LONGEST_SLEEP: Duration = Duration::from_secs(20);
/// A slot can still be used this long after its start, because timers are too coarse for high rates.
const LATE: Duration = Duration::from_millis(10);
/// The consumer fetches only as many messages as have a slot within this time. Further messages stay in the broker,
/// where other processes can get them.
const PREFETCH: Duration = Duration::from_millis(250);

pub(super) struct RateLimiter {
    /// The length of a slot in nanoseconds, which is never zero.
    slot: u128,
    /// Tokio's lock is fair, so the calls get their slots in the order of their arrival.
    state: Mutex<SlotState>,
    /// Counts the calls that wait: each of them holds a receiver of this channel.
    waiting: watch::Sender<()>,
}

#[derive(Default)]
struct SlotState {
    /// The number of live processes that have started before this process.
    earlier: u128,
    /// The number of live processes that have started after this process.
    later: u128,
    counted_at: Option<Instant>,
    last_slot: u128,
}

impl SlotState {
    /// Returns the first unused slot of this process, from the slot `first` on.
    fn next_slot(&self, first: u128) -> u128 {
        let earliest = first.max(self.last_slot + 1);
        let processes = self.earlier + 1 + self.later;
        // This process owns the slots whose number, modulo the number of processes, is `self.earlier`.
        let distance = (self.earlier + processes - earliest % processes) % processes;
        earliest + distance
    }

    /// Counts the live processes of a consumer that come before and after `own` in the list.
    fn count_processes(
        &mut self,
        mut processes: Vec<Process>,
        own: Uuid,
        service: &str,
        consumer: &str,
    ) {
        let runs_consumer = |process: &Process| {
            process.is_live() && process.service == service && process.consumer(consumer).is_some()
        };
        processes.retain(|process| process.id == own || runs_consumer(process));
        let mut sides = processes
            .split(|process| process.id == own)
            .map(|side| side.len() as u128);
        self.earlier = sides.next().unwrap_or(0);
        self.later = sides.sum();
    }
}

impl RateLimiter {
    /// Creates a limiter whose slots are a tenth longer than `interval`. A handler's requests take different times to
    /// reach the service that has the limit. Without this margin, they could arrive there closer together than
    /// `interval`.
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            slot: (interval.as_nanos() * 11 / 10).max(1),
            state: Mutex::default(),
            waiting: watch::Sender::default(),
        }
    }

    /// Returns for how many further calls the consumer should fetch messages: the slots within [`PREFETCH`], less the
    /// calls that already wait for a slot.
    pub(super) fn demand(&self) -> usize {
        let slots = usize::try_from(PREFETCH.as_nanos().div_ceil(self.slot)).unwrap_or(usize::MAX);
        slots.saturating_sub(self.waiting.receiver_count())
    }

    /// Waits until the queue of calls that need a slot is empty.
    pub(super) async fn until_idle(&self) {
        self.waiting.closed().await;
    }

    /// Waits for the next slot of `process`. This method is cancel safe.
    pub(super) async fn acquire(
        &self,
        store: &impl RuntimeStore,
        process: Uuid,
        service: &str,
        consumer: &str,
    ) {
        let _waiting = self.waiting.subscribe();
        let mut state = self.state.lock().await;
        loop {
            if state.counted_at.is_none_or(|at| at.elapsed() > SHARE_AGE) {
                // If the query fails, the last count stays in use.
                if let Ok(processes) = store.processes().await {
                    state.count_processes(processes, process, service, consumer);
                }
                state.counted_at = Some(Instant::now());
            }
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            // If the clock was set back, the last slot is in the future, and would stop all calls until then.
            state.last_slot = state.last_slot.min((now + LATE).as_nanos() / self.slot);
            let slot = state.next_slot(now.saturating_sub(LATE).as_nanos().div_ceil(self.slot));
            let nanos = (slot * self.slot).saturating_sub(now.as_nanos());
            let wait = Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX));
            if wait > SHARE_AGE {
                sleep((wait - SHARE_AGE).min(LONGEST_SLEEP)).await;
                continue;
            }
            if !wait.is_zero() {
                sleep(wait).await;
            }
            state.last_slot = slot;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_belongs_to_one_process() {
        let slots = |earlier| {
            let mut state = SlotState {
                earlier,
                later: 2 - earlier,
                ..SlotState::default()
            };
            [(); 3].map(|()| {
                state.last_slot = state.next_slot(10);
                state.last_slot
            })
        };
        assert_eq!(
            [0, 1, 2].map(slots),
            [[12, 15, 18], [10, 13, 16], [11, 14, 17]]
        );
    }
}
