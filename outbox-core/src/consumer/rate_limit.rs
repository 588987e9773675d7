//! A consumer's rate limit, across its processes.
//!
//! Time is divided into slots of one call each, and the live processes take the slots in turn. So the calls of all processes are evenly
//! spaced, and the processes need to agree only on the clock and on their order.

use std::time::{Duration, SystemTime};

use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep},
};
use uuid::Uuid;

use crate::store::RuntimeStore;

/// The age up to which the list of processes is used.
const SHARE_AGE: Duration = Duration::from_secs(1);
/// A longer wait is interrupted, because the share can have grown.
const LONGEST_SLEEP: Duration = Duration::from_secs(20);
/// A slot can be used for so long after its start. Timers are too coarse for high rates.
const LATE: Duration = Duration::from_millis(10);
/// Messages are fetched for the slots of this time. Further messages stay in the broker, where other processes can get them.
const PREFETCH: Duration = Duration::from_millis(250);

pub(super) struct RateLimiter {
    /// The length of a slot in nanoseconds. Never zero.
    slot: u128,
    /// Tokio's lock is fair, so it is also the queue of the calls.
    state: Mutex<State>,
    /// Each call that waits has a receiver.
    waiting: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// The live processes that have started before this one, and after it.
    earlier: u128,
    later: u128,
    counted_at: Option<Instant>,
    last_slot: u128,
}

impl State {
    /// The first unused slot of this process, from the slot `first` on.
    fn next_slot(&self, first: u128) -> u128 {
        let (first, processes) = (first.max(self.last_slot + 1), self.earlier + 1 + self.later);
        first + (self.earlier + processes - first % processes) % processes
    }
}

impl RateLimiter {
    /// A slot is a tenth longer than `interval`, because calls take different times to reach the other service.
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            slot: (interval.as_nanos() * 11 / 10).max(1),
            state: Mutex::default(),
            waiting: watch::Sender::default(),
        }
    }

    /// How many further deliveries should be fetched.
    pub(super) fn demand(&self) -> usize {
        let slots = usize::try_from(PREFETCH.as_nanos().div_ceil(self.slot)).unwrap_or(usize::MAX);
        slots.saturating_sub(self.waiting.receiver_count())
    }

    /// Waits until no call waits.
    pub(super) async fn until_idle(&self) {
        self.waiting.closed().await;
    }

    /// Waits for the next slot of `process`. Cancel safe.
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
                // After an error, the last share stays.
                if let Ok(mut all) = store.processes().await {
                    all.retain(|it| {
                        it.id == process
                            || it.is_live()
                                && it.service == service
                                && it.consumer(consumer).is_some()
                    });
                    let mut sides = all
                        .split(|it| it.id == process)
                        .map(|side| side.len() as u128);
                    (state.earlier, state.later) = (sides.next().unwrap_or(0), sides.sum());
                }
                state.counted_at = Some(Instant::now());
            }
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            // The clock can have been set back.
            state.last_slot = state.last_slot.min((now + LATE).as_nanos() / self.slot);
            let slot = state.next_slot(now.saturating_sub(LATE).as_nanos().div_ceil(self.slot));
            let wait = (slot * self.slot).saturating_sub(now.as_nanos());
            let wait = Duration::from_nanos(wait.try_into().unwrap_or(u64::MAX));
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
            let mut state = State {
                earlier,
                later: 2 - earlier,
                ..State::default()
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
