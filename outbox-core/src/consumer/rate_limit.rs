//! The rate limiter spaces the calls of a consumer across all its processes.
//!
//! Each call takes a *token*. Time is divided into *ticks* with one token each, and the ticks go round-robin to the
//! live processes. An unused token expires. So the calls of all processes are evenly spaced, and the processes need to
//! agree only on the clock, and on their order.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};
use uuid::Uuid;

use super::process_list::ProcessList;
use crate::store::{Process, RuntimeStore};

/// The processes are counted again when the last count is older than this.
const SHARE_AGE: Duration = Duration::from_secs(1);
/// The longest sleep before the processes are counted again. If another process has ended meanwhile, this process can
/// get an earlier tick.
pub(super) const LONGEST_SLEEP: Duration = Duration::from_secs(20);
/// A tick can be used at least this long after its start, because timers are too coarse for high rates.
const MIN_LATENESS: Duration = Duration::from_millis(10);
/// The consumer fetches only as many messages as have a tick within this time. Further messages stay in the broker,
/// where other processes can get them.
pub(super) const PREFETCH: Duration = Duration::from_millis(250);

/// After so many messages in a row have needed no token, the consumer fetches one more message than it has tokens for.
const UNUSED_PER_SURPLUS: usize = 8;

pub(super) struct RateLimiter {
    /// The length of a tick in nanoseconds, which is never zero.
    tick: u128,
    process: Uuid,
    consumer: Arc<str>,
    state: Mutex<TickState>,
    /// A call holds this lock while it waits for its token. Tokio's lock is fair, so the calls get their tokens in the
    /// order of their arrival.
    line: tokio::sync::Mutex<()>,
    /// Counts the reservations: each of them holds a receiver of this channel.
    reservations: watch::Sender<()>,
    unused: Arc<UnusedReservations>,
}

/// The reservations that have ended without a call, because their messages were copies or cancelled.
#[derive(Default)]
struct UnusedReservations {
    /// The signal that one has ended.
    ended: Notify,
    /// Their number since the last call that has needed a token.
    in_a_row: AtomicUsize,
}

/// A call that expects a token: its messages are fetched, and its handler has not started.
pub(super) struct Reservation {
    made_at: Instant,
    counted: Option<watch::Receiver<()>>,
    /// This is `None` once the call has its token.
    unused: Option<Arc<UnusedReservations>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // The count falls before the signal, so that a woken pull finds the token free.
        self.counted = None;
        if let Some(unused) = &self.unused {
            unused.in_a_row.fetch_add(1, Relaxed);
            unused.ended.notify_one();
        }
    }
}

#[derive(Default)]
struct TickState {
    /// The number of live processes that have started before this process.
    earlier: u128,
    /// The number of live processes that have started after this process.
    later: u128,
    counted_at: Option<Instant>,
    last_tick: u128,
    /// The longest time from a fetch to the wait for its token, among the recent calls.
    preparation: Duration,
}

impl TickState {
    const fn processes(&self) -> u128 {
        self.earlier + 1 + self.later
    }

    /// Returns the first unused tick of this process, from the tick `first` on.
    fn next_tick(&self, first: u128) -> u128 {
        let earliest = first.max(self.last_tick + 1);
        let processes = self.processes();
        // This process owns the ticks whose number, modulo the number of processes, is `self.earlier`.
        let distance = (self.earlier + processes - earliest % processes) % processes;
        earliest + distance
    }

    /// Counts the live processes of a consumer that come before and after `own` in the list.
    fn count(&mut self, processes: &[Process], own: Uuid, consumer: &str) {
        let runs_consumer =
            |process: &&Process| process.is_live() && process.consumer(consumer).is_some();
        let mut sides = processes
            .split(|process| process.id == own)
            .map(|side| side.iter().filter(runs_consumer).count() as u128);
        self.earlier = sides.next().unwrap_or(0);
        self.later = sides.sum();
    }
}

/// A tick of this process.
struct OwnTick {
    number: u128,
    starts_in: Duration,
}

impl RateLimiter {
    /// Creates the limiter of `consumer` in `process`, with ticks that are a tenth longer than `interval`.
    ///
    /// A handler's requests take different times to reach the service that has the limit. Without this margin, they
    /// could arrive there closer together than `interval`.
    pub(super) fn new(interval: Duration, process: Uuid, consumer: Arc<str>) -> Self {
        Self {
            tick: (interval.as_nanos() * 11 / 10).max(1),
            process,
            consumer,
            state: Mutex::default(),
            line: tokio::sync::Mutex::default(),
            reservations: watch::Sender::default(),
            unused: Arc::default(),
        }
    }

    pub(super) fn tick_length(&self) -> Duration {
        from_nanos(self.tick)
    }

    /// Returns how long after its start a tick can still be used. For long ticks, that is half of their margin.
    pub(super) fn lateness(&self) -> Duration {
        from_nanos(self.tick / 22).max(MIN_LATENESS)
    }

    /// Returns how long the recent calls have needed from their fetch to the wait for their token.
    pub(super) fn preparation(&self) -> Duration {
        self.state.lock().preparation
    }

    /// Returns the time between two tokens of this process.
    pub(super) fn period(&self) -> Duration {
        from_nanos(self.tick * self.state.lock().processes())
    }

    /// Returns for how many further calls the consumer should fetch messages: the ticks within [`PREFETCH`] and the
    /// [surplus](Self::surplus), less the reservations.
    pub(super) fn demand(&self) -> usize {
        let ticks = usize::try_from(PREFETCH.as_nanos().div_ceil(self.tick)).unwrap_or(usize::MAX);
        let wanted = ticks.saturating_add(self.surplus());
        wanted.saturating_sub(self.reservations.receiver_count())
    }

    /// Returns how many messages the consumer may fetch without a token for them. One at a time, a cancelled backlog would
    /// keep the messages behind it waiting for many minutes.
    pub(super) fn surplus(&self) -> usize {
        self.unused.in_a_row.load(Relaxed) / UNUSED_PER_SURPLUS
    }

    pub(super) fn reserve(&self) -> Reservation {
        Reservation {
            made_at: Instant::now(),
            counted: Some(self.reservations.subscribe()),
            unused: Some(Arc::clone(&self.unused)),
        }
    }

    /// Waits until no reservation is left.
    pub(super) async fn until_idle(&self) {
        self.reservations.closed().await;
    }

    /// Waits until a reservation has ended without a call.
    pub(super) async fn until_unused(&self) {
        self.unused.ended.notified().await;
    }

    /// Returns the time until the first token that no reservation will take.
    pub(super) fn until_free_token(&self) -> Duration {
        let mut state = self.state.lock();
        let reserved = self.reservations.receiver_count() as u128;
        self.own_tick(&mut state, reserved).starts_in
    }

    /// Counts the consumer's processes, unless the last count is recent. If the query fails, the last count stays.
    pub(super) async fn count_processes(&self, list: &ProcessList<impl RuntimeStore>) {
        let now = Instant::now();
        let recent = now.checked_sub(SHARE_AGE).unwrap_or(now);
        if self.state.lock().counted_at > Some(recent) {
            return;
        }
        let snapshot = list.since(recent).await;
        let mut state = self.state.lock();
        state.counted_at = Some(Instant::now());
        if let Ok(snapshot) = snapshot {
            state.count(&snapshot.processes, self.process, &self.consumer);
            state.counted_at = Some(snapshot.queried_at);
        }
    }

    /// Waits for the next token of this process. This method is cancel safe.
    pub(super) async fn acquire(
        &self,
        mut reservation: Reservation,
        processes: &ProcessList<impl RuntimeStore>,
    ) {
        self.unused.in_a_row.store(0, Relaxed);
        {
            let mut state = self.state.lock();
            let preparation = reservation.made_at.elapsed().min(SHARE_AGE);
            state.preparation = recent_peak(state.preparation, preparation);
        }
        let _first_in_line = self.line.lock().await;
        let tick = loop {
            self.count_processes(processes).await;
            let tick = self.own_tick(&mut self.state.lock(), 0);
            if tick.starts_in <= SHARE_AGE {
                break tick;
            }
            sleep((tick.starts_in - SHARE_AGE).min(LONGEST_SLEEP)).await;
        };
        if !tick.starts_in.is_zero() {
            sleep(tick.starts_in).await;
        }
        // Both changes happen under the lock, or `until_free_token` could count this call twice.
        let mut state = self.state.lock();
        state.last_tick = tick.number;
        reservation.unused = None;
        drop(reservation);
    }

    /// Returns the tick of this process that follows its next `skipped` ticks.
    fn own_tick(&self, state: &mut TickState, skipped: u128) -> OwnTick {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let lateness = self.lateness();
        // If the clock was set back, the last tick is in the future, and would stop all calls until then.
        state.last_tick = state.last_tick.min((now + lateness).as_nanos() / self.tick);
        let first = now.saturating_sub(lateness).as_nanos().div_ceil(self.tick);
        let number = state.next_tick(first) + skipped * state.processes();
        OwnTick {
            number,
            starts_in: from_nanos((number * self.tick).saturating_sub(now.as_nanos())),
        }
    }
}

/// Returns the next value of an estimate that follows a longer duration at once, and shorter durations slowly.
pub(super) fn recent_peak(estimate: Duration, latest: Duration) -> Duration {
    latest.max(estimate.mul_f64(0.8))
}

fn from_nanos(nanos: u128) -> Duration {
    Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demand_grows_while_no_message_needs_a_token() {
        let limiter = RateLimiter::new(Duration::from_secs(1), Uuid::nil(), "mails".into());
        drop(limiter.reserve());
        assert_eq!(limiter.demand(), 1);
        for _ in 0..10 * UNUSED_PER_SURPLUS {
            drop(limiter.reserve());
        }
        assert_eq!(limiter.demand(), 11);
    }

    #[test]
    fn each_tick_belongs_to_one_process() {
        let ticks = |earlier| {
            let mut state = TickState {
                earlier,
                later: 2 - earlier,
                ..TickState::default()
            };
            [(); 3].map(|()| {
                state.last_tick = state.next_tick(10);
                state.last_tick
            })
        };
        assert_eq!(
            [0, 1, 2].map(ticks),
            [[12, 15, 18], [10, 13, 16], [11, 14, 17]]
        );
    }
}
