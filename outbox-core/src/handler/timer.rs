//! The timer measures the time-out of a handler. It pauses while the handler waits for outbox, such as for a
//! connection.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

/// The least time that the layers and the inbox get before the handler starts.
const BEFORE_START: Duration = Duration::from_secs(30);

/// The shortest time between two checks of a timer.
const SHORTEST_TICK: Duration = Duration::from_millis(10);
/// The longest time between two checks of a timer.
const LONGEST_TICK: Duration = Duration::from_secs(1);

/// The time-out of one call of a consumer's stack. All clones share one deadline.
#[derive(Debug, Clone)]
pub(crate) struct Timer(Arc<SharedTimer>);

#[derive(Debug)]
struct SharedTimer {
    state: Mutex<TimerState>,
    /// The signal that shortens the current ticks when the call is interrupted.
    ended: Notify,
}

#[derive(Debug)]
struct TimerState {
    timeout: Duration,
    deadline: Instant,
    /// The handler has started. Until then, `deadline` is the time by which the layers and the inbox must start the
    /// handler.
    started: bool,
    /// The call was interrupted, so no later deadline applies.
    is_ended: bool,
    paused_at: Option<Instant>,
    /// The number of pauses that have not ended. Pauses can be nested.
    pauses: usize,
}

impl Timer {
    pub(crate) fn new(timeout: Duration) -> Self {
        let state = Mutex::new(TimerState {
            timeout,
            deadline: Instant::now() + timeout.max(BEFORE_START),
            started: false,
            is_ended: false,
            paused_at: None,
            pauses: 0,
        });
        Self(Arc::new(SharedTimer {
            state,
            ended: Notify::new(),
        }))
    }

    /// Starts the handler's time-out. Only the first call has an effect, so a retry layer cannot extend the time-out.
    pub(crate) fn start(&self) {
        let mut state = self.0.state.lock();
        if !state.started && !state.is_ended {
            state.started = true;
            state.deadline = Instant::now() + state.timeout;
        }
    }

    /// Gives the layers at most `time` from now to start the handler. Does nothing after the handler has started.
    pub(crate) fn start_within(&self, time: Duration) {
        let mut state = self.0.state.lock();
        if !state.started {
            state.deadline = state.deadline.min(Instant::now() + time);
        }
    }

    /// Gives the next message of a shared transaction the whole time-out.
    pub(crate) fn restart(&self) {
        let mut state = self.0.state.lock();
        if !state.is_ended {
            state.deadline = Instant::now() + state.timeout;
        }
    }

    /// Lets the timer expire now. Nothing can restart it.
    pub(crate) fn end(&self) {
        let mut state = self.0.state.lock();
        state.is_ended = true;
        state.deadline = state.deadline.min(Instant::now());
        drop(state);
        self.0.ended.notify_waiters();
    }

    /// Pauses the timer until the returned guard is dropped.
    pub(crate) fn pause(&self) -> TimerPause<'_> {
        let mut state = self.0.state.lock();
        state.pauses += 1;
        state.paused_at.get_or_insert_with(Instant::now);
        TimerPause(self)
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.0.state.lock().timeout
    }

    /// Returns whether the deadline has passed at least `margin` ago. A paused timer has not expired.
    pub(crate) fn has_expired(&self, margin: Duration) -> bool {
        let state = self.0.state.lock();
        state.paused_at.is_none() && Instant::now() >= state.deadline + margin
    }

    /// Sleeps until the timer should be checked again. Callers check repeatedly, because the deadline can move.
    pub(crate) async fn tick(&self) {
        // When the handler starts, the deadline is set to `timeout` from then, which can be earlier than the current
        // deadline. A sleep longer than `timeout` could miss the new deadline.
        let pause = self.remaining().min(self.timeout());
        let _ = timeout(
            pause.clamp(SHORTEST_TICK, LONGEST_TICK),
            self.0.ended.notified(),
        )
        .await;
    }

    pub(crate) async fn until_expired(&self) {
        while !self.has_expired(Duration::ZERO) {
            self.tick().await;
        }
    }

    pub(crate) fn remaining(&self) -> Duration {
        let state = self.0.state.lock();
        let now = state.paused_at.unwrap_or_else(Instant::now);
        state.deadline.saturating_duration_since(now)
    }
}

/// A pause of a timer. When the last pause is dropped, the deadline moves by the time that was paused.
pub(crate) struct TimerPause<'a>(&'a Timer);

impl Drop for TimerPause<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.state.lock();
        state.pauses -= 1;
        if state.pauses == 0
            && let Some(since) = state.paused_at.take()
        {
            state.deadline += since.elapsed();
        }
    }
}
