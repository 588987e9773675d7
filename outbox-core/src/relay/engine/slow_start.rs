//! Limits the window, which is the number of messages in flight, after a reconnect to the broker.
//!
//! The window starts at one message, and grows by one with each confirmation. This isolates a message that breaks the
//! connection. Without slow start, that message would fail together with a whole window of others, again and again.

use std::time::Duration;

use tokio::time::Instant;

/// The time after which slow start ends, even without confirmations. The first message may go to a stream that never
/// answers, and would otherwise keep all other messages waiting until its time-out.
const SLOW_START: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct SlowStart {
    /// The most rows that may be in flight. Outside slow start, the value is `usize::MAX`.
    window_limit: usize,
    ends_at: Option<Instant>,
    sole_in_flight: Option<SoleInFlight>,
}

/// A row that was sent while no other row was in flight.
#[derive(Debug, Clone, Copy)]
struct SoleInFlight {
    seq: i64,
    /// The value of `Publisher::connection` when the row was sent. The value changes with each reconnect.
    connection: u64,
}

impl SlowStart {
    pub(super) const fn inactive() -> Self {
        Self {
            window_limit: usize::MAX,
            ends_at: None,
            sole_in_flight: None,
        }
    }

    pub(super) fn begin(&mut self, now: Instant) {
        self.window_limit = 1;
        self.ends_at = Some(now + SLOW_START);
    }

    pub(super) const fn ends_at(&self) -> Option<Instant> {
        self.ends_at
    }

    pub(super) fn end_if_due(&mut self, now: Instant) {
        if self.ends_at.is_some_and(|ends_at| ends_at <= now) {
            self.window_limit = usize::MAX;
            self.ends_at = None;
        }
    }

    pub(super) const fn window_limit(&self) -> usize {
        self.window_limit
    }

    /// Returns whether the window still has room for only one row.
    pub(super) const fn is_isolating(&self) -> bool {
        self.window_limit == 1
    }

    pub(super) const fn on_confirmed(&mut self) {
        self.window_limit = self.window_limit.saturating_add(1);
    }

    /// Records that the row `seq` is the only row in flight, on the publisher's current `connection`.
    pub(super) fn on_sent_alone(&mut self, seq: i64, connection: Option<u64>) {
        self.sole_in_flight = connection.map(|connection| SoleInFlight { seq, connection });
    }

    /// Returns the connection that carried the row `seq`, if that row is the only one in flight.
    pub(super) fn connection_of_sole_row(&self, seq: i64) -> Option<u64> {
        let sole = self.sole_in_flight?;
        (self.is_isolating() && sole.seq == seq).then_some(sole.connection)
    }
}
