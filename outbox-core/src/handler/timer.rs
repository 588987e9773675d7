//! The time-out of a handler. It excludes the time in which the handler waits for outbox.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The least time that the layers and the inbox get before the handler starts.
const BEFORE_START: Duration = Duration::from_secs(30);

/// The shortest and the longest time between two looks at a timer.
const TICK: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Clones are the same timer.
#[derive(Debug, Clone)]
pub(crate) struct Timer(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    timeout: Duration,
    deadline: Instant,
    started: bool,
    paused_at: Option<Instant>,
    /// Pauses can be nested.
    pauses: usize,
}

impl Timer {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self(Arc::new(Mutex::new(State {
            timeout,
            deadline: Instant::now() + timeout.max(BEFORE_START),
            started: false,
            paused_at: None,
            pauses: 0,
        })))
    }

    /// Starts the time-out. The later calls of a retry layer get no new time.
    pub(crate) fn start(&self) {
        let mut state = self.0.lock();
        if !std::mem::replace(&mut state.started, true) {
            state.deadline = Instant::now() + state.timeout;
        }
    }

    /// Shortens the time that the layers have before the handler starts.
    pub(crate) fn start_within(&self, time: Duration) {
        let mut state = self.0.lock();
        if !state.started {
            state.deadline = state.deadline.min(Instant::now() + time);
        }
    }

    /// Gives the next message of a shared transaction the whole time-out.
    pub(crate) fn restart(&self) {
        let mut state = self.0.lock();
        state.deadline = Instant::now() + state.timeout;
    }

    /// Stops the time until the result is dropped.
    pub(crate) fn pause(&self) -> Pause<'_> {
        let mut state = self.0.lock();
        state.pauses += 1;
        state.paused_at.get_or_insert_with(Instant::now);
        Pause(self)
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.0.lock().timeout
    }

    /// Whether the time has ended at least `margin` ago.
    pub(crate) fn has_expired(&self, margin: Duration) -> bool {
        let state = self.0.lock();
        state.paused_at.is_none() && Instant::now() >= state.deadline + margin
    }

    /// Waits until the next look at the timer is due.
    pub(crate) async fn tick(&self) {
        // The handler's start can shorten the remaining time to `timeout`.
        let pause = self.remaining().min(self.timeout());
        tokio::time::sleep(pause.clamp(TICK.0, TICK.1)).await;
    }

    pub(crate) async fn until_expired(&self) {
        while !self.has_expired(Duration::ZERO) {
            self.tick().await;
        }
    }

    pub(crate) fn remaining(&self) -> Duration {
        let state = self.0.lock();
        let now = state.paused_at.unwrap_or_else(Instant::now);
        state.deadline.saturating_duration_since(now)
    }
}

pub(crate) struct Pause<'a>(&'a Timer);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.pauses -= 1;
        if state.pauses == 0
            && let Some(since) = state.paused_at.take()
        {
            state.deadline += since.elapsed();
        }
    }
}
