//! A consumer with fast handlers asks a direct broker, and its replays, for more messages than it can start, so that one pull serves many messages.
//!
//! The *surplus* waits in this process without heartbeats. The fetch loop returns it to the broker if the handlers slow down.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The surplus is about as large as the number of messages that start in this time.
const WINDOW: Duration = Duration::from_millis(250);
/// The surplus is returned after so many windows in a row, if it would last for longer than that.
const SLOW_WINDOWS: usize = 3;
const MAX_SURPLUS: usize = 64;
/// With a shorter ack wait, the broker could redeliver a message of the surplus.
pub(super) const MIN_ACK_WAIT: Duration = Duration::from_secs(5);

/// Measures the pace of a consumer's handlers.
pub(super) struct ReadAhead {
    concurrency: usize,
    window_end: Instant,
    /// The messages that have started in the current window.
    started: usize,
    /// The messages that have started in the window before.
    pace: usize,
    /// The largest surplus that was requested and can still exist.
    surplus: usize,
    slow_windows: usize,
}

impl ReadAhead {
    pub(super) fn new(concurrency: usize) -> Self {
        Self {
            concurrency,
            window_end: Instant::now(),
            started: 0,
            pace: 0,
            surplus: 0,
            slow_windows: 0,
        }
    }

    /// Returns how many further messages the next pull asks for.
    pub(super) fn request(&mut self) -> usize {
        self.advance();
        // Slow handlers, too, start that many messages at once.
        let size = self.pace.saturating_sub(self.concurrency).min(MAX_SURPLUS);
        self.surplus = self.surplus.max(size);
        size
    }

    pub(super) fn count_started(&mut self, messages: usize) {
        self.advance();
        self.started += messages;
    }

    /// Waits until the surplus must be returned. Poll it only while no message can start. This method is cancel safe.
    pub(super) async fn until_too_slow(&mut self) {
        if self.surplus == 0 {
            return std::future::pending().await;
        }
        while self.slow_windows < SLOW_WINDOWS {
            sleep_until(self.window_end).await;
            self.advance();
            self.slow_windows += usize::from(self.is_slow());
        }
        *self = Self::new(self.concurrency);
    }

    const fn is_slow(&self) -> bool {
        self.pace * SLOW_WINDOWS < self.surplus
    }

    /// Begins a new window if the current one has ended.
    fn advance(&mut self) {
        let now = Instant::now();
        if now < self.window_end {
            return;
        }
        let started = std::mem::take(&mut self.started);
        self.pace = if now < self.window_end + WINDOW {
            started
        } else {
            0
        };
        self.window_end = now + WINDOW;
        if !self.is_slow() {
            self.slow_windows = 0;
        }
    }
}
