//! Decides how often a process polls if it gets no notifications.
//!
//! An idle poller waits for a second. A poller that has recently found messages of other processes polls faster. All
//! fast pollers share one rate, so the load on the database does not grow with their number.

use std::{collections::HashMap, time::Duration};

use outbox_core::periods::Periods;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The average time between two polls of a process, over all its fast pollers: with n fast pollers, each waits n times
/// as long. Together with the idle pollers, that is less than 20 polls per second.
const FAST: Duration = Duration::from_millis(60);
pub(crate) const IDLE: Duration = Duration::from_secs(1);

/// A statement that a process repeats to find messages.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Poller {
    /// The leading relay of a target.
    Relay(String),
    /// All subscriptions to queues.
    Queues,
    /// All consumers that run on every instance.
    Stream,
}

#[derive(Debug, Default)]
pub(crate) struct PollRate {
    /// The time until which each poller counts as fast.
    fast_until: Mutex<HashMap<Poller, Instant>>,
}

impl PollRate {
    /// Records that `poller` has found messages that another process has stored, which makes the poller fast for a while.
    pub(crate) fn found(&self, poller: Poller) {
        self.fast_until
            .lock()
            .insert(poller, Instant::now() + Periods::current().flow);
    }

    /// Returns the time between two polls of a fast poller, or `None` if `poller` is idle.
    pub(crate) fn interval(&self, poller: &Poller) -> Option<Duration> {
        let now = Instant::now();
        let mut fast_until = self.fast_until.lock();
        fast_until.retain(|_, until| now < *until);
        let sharing = u32::try_from(fast_until.len()).unwrap_or(u32::MAX);
        fast_until.contains_key(poller).then(|| FAST * sharing)
    }

    /// Returns the time between two reads of a relay that expects events.
    ///
    /// Each call makes the relay a fast poller for one second. When the relay stops calling, the other fast pollers
    /// therefore get its share of the process's poll rate.
    pub(crate) fn relay_interval(&self, target: &str) -> Duration {
        let poller = Poller::Relay(target.to_owned());
        self.fast_until
            .lock()
            .insert(poller.clone(), Instant::now() + IDLE);
        self.interval(&poller).unwrap_or(IDLE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pollers_that_expect_messages_share_one_rate() {
        let rate = PollRate::default();
        assert_eq!(rate.interval(&Poller::Queues), None);
        rate.found(Poller::Queues);
        assert_eq!(rate.interval(&Poller::Queues), Some(FAST));
        assert_eq!(rate.relay_interval("default"), 2 * FAST);
        assert_eq!(rate.interval(&Poller::Stream), None);
    }
}
