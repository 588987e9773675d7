//! Decides whether this process publishes so few events that their rows should go to the relay without a read.
//!
//! To pass a row to the relay in memory, the INSERT must return the row. That costs the database twice as much as a
//! plain INSERT, but saves the relay the round trip of a read. At a high rate, one read serves dozens of events, so
//! plain INSERTs and a read are cheaper.

use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_millis(100);
/// The rate is low up to this number of events per window, which makes 400 events per second.
const MAX_EVENTS: u32 = 40;

/// How many events this process has published in the current `WINDOW` of time, and in the previous one.
#[derive(Debug, Default)]
pub(super) struct PublishRate {
    window_end: Option<Instant>,
    events: u32,
    previous_events: u32,
}

impl PublishRate {
    /// Counts an event, and returns whether this window and the previous one have a low rate.
    pub(super) fn is_low_after_event(&mut self, now: Instant) -> bool {
        if self.window_end.is_none_or(|end| now >= end) {
            let is_adjacent = self.window_end.is_some_and(|end| now < end + WINDOW);
            self.previous_events = if is_adjacent { self.events } else { 0 };
            self.events = 0;
            self.window_end = Some(now + WINDOW);
        }
        self.events = self.events.saturating_add(1);
        self.events.max(self.previous_events) <= MAX_EVENTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_high_rate_counts_until_it_has_ended() {
        let mut rate = PublishRate::default();
        let mut now = Instant::now();
        let mut count_low = |events: usize, gap_millis: u64| {
            let low = (0..events).filter(|_| {
                now += Duration::from_millis(gap_millis);
                rate.is_low_after_event(now)
            });
            low.count()
        };
        assert_eq!(count_low(100, 5), 100);
        assert!(count_low(1000, 1) <= 80);
        assert_eq!(count_low(1000, 1), 0);
        assert_eq!(count_low(1, 200), 1);
    }
}
