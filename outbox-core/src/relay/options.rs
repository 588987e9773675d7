//! Defines the options of a relay, with their defaults and their ranges.

use std::time::Duration;

use crate::{
    broker::PublishingBroker,
    error::check_settings,
    policy::{Backoff, DeadKeyPolicy},
};

const KEEP_CONFIRMED: Duration = Duration::from_mins(5);

/// Options of a relay. The defaults suit most services. The runtime refuses a value that is out of range.
///
/// ```
/// use std::time::Duration;
/// # extern crate outbox_core as outbox;
/// use outbox::RelayOptions;
///
/// let options = RelayOptions::default().lease_duration(Duration::from_secs(5)).max_attempts(20);
/// # let _ = options;
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "options do nothing until they are passed to a relay"]
pub struct RelayOptions {
    pub(crate) lease: Duration,
    /// The most rows of one read.
    pub(crate) batch: u32,
    /// The most payload bytes of one read.
    pub(crate) batch_bytes: usize,
    /// The most rows in memory.
    pub(crate) buffered: usize,
    pub(crate) buffered_bytes: usize,
    /// The most rows in flight.
    pub(crate) window: usize,
    pub(crate) idle_poll: Duration,
    pub(crate) standby_poll: Duration,
    pub(crate) max_attempts: u32,
    pub(crate) backoff: Backoff,
    pub(crate) on_dead_event: DeadKeyPolicy,
    pub(crate) keep_confirmed: Option<Duration>,
}

/// The limits for the rows that move from `outbox_held` back to the outbox before one read.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequeueLimits {
    pub(super) rows: u32,
    /// The limit for the rows' payloads together.
    pub(super) bytes: usize,
}

impl Default for RelayOptions {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(10),
            batch: 1000,
            batch_bytes: 8 * 1024 * 1024,
            buffered: 4000,
            buffered_bytes: 32 * 1024 * 1024,
            window: 512,
            idle_poll: Duration::from_secs(1),
            standby_poll: Duration::from_millis(1500),
            max_attempts: 10,
            backoff: Backoff::default(),
            on_dead_event: DeadKeyPolicy::Block,
            keep_confirmed: None,
        }
    }
}

impl RelayOptions {
    /// How long the other relays wait after the leader has crashed, before one of them takes over. Default 10 s,
    /// from 1 s to a day.
    pub const fn lease_duration(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// The maximum number of rows that are read with one statement. Default 1000.
    #[cfg(any(test, feature = "failpoints"))]
    #[doc(hidden)]
    pub fn read_batch_size(mut self, rows: u32) -> Self {
        self.batch = rows.clamp(1, 10_000);
        self
    }

    /// The maximum number of rows in memory. Default 4000, at least twice [`read_batch_size`](Self::read_batch_size).
    #[cfg(any(test, feature = "failpoints"))]
    #[doc(hidden)]
    pub const fn max_buffered_rows(mut self, rows: usize) -> Self {
        self.buffered = rows;
        self
    }

    /// The approximate maximum of payload bytes in memory. Default 32 MiB. A row that is larger is read alone.
    pub const fn max_buffered_bytes(mut self, bytes: usize) -> Self {
        self.buffered_bytes = bytes;
        self
    }

    /// Returns the most payload bytes that one statement reads.
    pub(super) fn read_bytes(&self) -> usize {
        self.batch_bytes.min(self.buffered_bytes)
    }

    /// Returns the limits for the rows that move from `outbox_held` back to the outbox before a read. These rows may
    /// fill half of the read, so that the other half remains for new events.
    pub(super) fn requeue_limits(&self) -> RequeueLimits {
        RequeueLimits {
            rows: (self.batch / 2).max(1),
            bytes: self.read_bytes() / 2,
        }
    }

    /// The maximum number of messages that are published and not yet confirmed. Default 512, at most 4000.
    pub const fn max_in_flight(mut self, messages: usize) -> Self {
        self.window = messages;
        self
    }

    /// How often an idle relay checks the outbox for events that it was not notified of, such as those of other
    /// processes. Default 1 s, at most a minute.
    pub const fn idle_poll(mut self, interval: Duration) -> Self {
        self.idle_poll = interval;
        self
    }

    /// How often a standby relay checks whether it can take over. Default 1.5 s.
    #[cfg(any(test, feature = "failpoints"))]
    #[doc(hidden)]
    pub fn standby_poll(mut self, interval: Duration) -> Self {
        self.standby_poll = interval.max(Duration::from_millis(10));
        self
    }

    /// The number of failed attempts to publish an event, after which the event becomes a dead event and is no longer
    /// retried. Default 10. Outages do not count.
    pub const fn max_attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = attempts;
        self
    }

    /// The delay before an event that failed is published again. Default: 1 s, doubled after each failure, up to 5 min.
    pub const fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// The policy for the later events of an ordering key, after one of its events has become a dead event. Default:
    /// the later events of its service wait until an operator replays, discards or releases the dead event.
    pub const fn on_dead_event(mut self, policy: DeadKeyPolicy) -> Self {
        self.on_dead_event = policy;
        self
    }

    /// Keeps events for this long after the broker has confirmed them, so that the relay can publish them again if the
    /// broker loses them. Default: five minutes on JetStream, and zero with other brokers.
    ///
    /// JetStream writes its files to disk only every two minutes, unless you change `sync_interval`. Choose a longer time
    /// than this interval. With zero, events are deleted when they are confirmed.
    ///
    /// The relay publishes exactly the lost events again, in their order, with their ids, and before any new event of
    /// the stream. While the relay cannot check a stream for lost events, the stream's new events wait, and its kept
    /// events are not deleted. The health report names such a stream.
    ///
    /// The relay cannot check RabbitMQ and Kafka for lost events, so the runtime refuses this option for these brokers.
    pub const fn keep_confirmed(mut self, time: Duration) -> Self {
        self.keep_confirmed = Some(time);
        self
    }

    /// Fills in the default of `keep_confirmed` for `broker`. `None` then means that no event is kept.
    pub(crate) fn for_broker(mut self, broker: &dyn PublishingBroker) -> Self {
        let default = broker.can_lose_confirmed().then_some(KEEP_CONFIRMED);
        self.keep_confirmed = self
            .keep_confirmed
            .or(default)
            .filter(|time| !time.is_zero());
        self
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let leases = Duration::from_secs(1)..=Duration::from_hours(24);
        let polls = Duration::from_millis(1)..=Duration::from_secs(60);
        check_settings([
            (
                leases.contains(&self.lease),
                "the relay's `lease_duration` must be from 1 s to a day",
            ),
            (
                polls.contains(&self.idle_poll),
                "the relay's `idle_poll` must be from 1 ms to a minute",
            ),
            (
                (1..=Self::default().buffered).contains(&self.window),
                "the relay's `max_in_flight` must be from 1 to 4000",
            ),
            (
                self.buffered_bytes > 0,
                "the relay's `max_buffered_bytes` must be at least 1",
            ),
            self.backoff.rule(),
            (
                self.max_attempts > 0,
                "the relay's `max_attempts` must be at least 1",
            ),
        ])
    }
}
