//! The intervals of polls and the thresholds of reports that tests would otherwise wait for.
//!
//! Users cannot change them. The tests of this workspace replace them, with the feature `failpoints`. Leases and
//! time-outs do not belong here: a busy machine would exceed short ones.

use std::time::Duration;

#[cfg(feature = "failpoints")]
static HOOK: std::sync::OnceLock<fn() -> Periods> = std::sync::OnceLock::new();

/// The periods of all crates.
#[derive(Debug, Clone, Copy)]
pub struct Periods {
    /// How often a runtime renews its row in the database.
    pub heartbeat: Duration,
    /// A change of a runtime's state causes a heartbeat, unless the last one is younger than this.
    pub early_heartbeat: Duration,
    /// A process is reported so long after its last heartbeat.
    pub silent: Duration,
    /// A consumer without a heartbeat for so long is reported. With the next heartbeat, this is within a minute.
    pub inactive: Duration,
    /// How long a start waits for the heartbeat of an unknown reader. A runtime that cannot send one stops reading.
    pub copy_check: Duration,
    /// How often a runtime looks for losses, and counts the messages of consumers without a process.
    pub consumer_watch: Duration,
    /// How often the leader's process measures the backlog of the outbox.
    pub outbox_backlog: Duration,
    /// How often a consumer asks the broker for its backlog.
    pub consumer_backlog: Duration,
    /// How often a runtime counts the dead letters, and updates their copies in the DLQ.
    pub dead_letter_count: Duration,
    /// How often a runtime looks for pauses.
    pub operator_requests: Duration,
    /// Without notifications, polls are frequent for so long after a message of another process.
    pub flow: Duration,
    /// How often a consumer looks for replayed dead letters.
    pub replay_poll: Duration,
    /// How often a runtime checks the database's settings.
    pub settings_check: Duration,
    /// How often a consumer checks its queue in the database for missing rows.
    pub queue_repair: Duration,
    /// The pause between two walks through the held events, if nothing else starts one.
    pub held_walk: Duration,
    /// How often a consumer asks NATS which streams carry its subjects.
    pub stream_watch: Duration,
    /// How often a consumer's objects in RabbitMQ or Kafka are declared again.
    pub source_check: Duration,
    /// A replication stream is opened at most this often. Each failure doubles the pause, up to about ten minutes.
    pub replication_retry: Duration,
    /// Our connections are closed after they were not needed for so long.
    pub idle_connection: Duration,
    /// An operation that has failed for so long needs a person. A relay or a consumer without any work for so long stands still.
    pub failing: Duration,
    /// Such an operation has recovered when it has not failed for so long. Longer than the pause between two tries.
    pub recovery: Duration,
    /// Work that has waited for so long is late.
    pub late: Duration,
    /// An ordered consumer is reported after it has waited so long for an earlier delivery.
    pub gap: Duration,
    /// How often the consumers ping their database while it works.
    pub database_ping: Duration,
    /// How much earlier than the computed time a durable starts, if older messages would be handled twice. Clocks differ.
    pub start_margin: Duration,
    /// The shortest time after which a broker forgets the position of a consumer that does not read. Kafka before 2.0 does so after a day.
    pub position_expiry: Duration,
    /// A message without a handler waits for so long after the last heartbeat of a process with the handler.
    pub missing_handler: Duration,
    /// `Test::settle` fails if it makes no progress for this time.
    pub settle: Duration,
}

impl Periods {
    /// The periods that users get.
    pub const DEFAULT: Self = Self {
        heartbeat: Duration::from_secs(20),
        early_heartbeat: Duration::from_secs(3),
        silent: Duration::from_secs(28),
        inactive: Duration::from_secs(35),
        copy_check: Duration::from_secs(25),
        consumer_watch: Duration::from_secs(20),
        outbox_backlog: Duration::from_secs(5),
        consumer_backlog: Duration::from_secs(10),
        dead_letter_count: Duration::from_secs(10),
        operator_requests: Duration::from_secs(5),
        flow: Duration::from_secs(30),
        replay_poll: Duration::from_secs(5),
        settings_check: Duration::from_secs(55),
        queue_repair: Duration::from_secs(55),
        held_walk: Duration::from_secs(5),
        stream_watch: Duration::from_secs(10),
        source_check: Duration::from_secs(10),
        replication_retry: Duration::from_secs(10),
        idle_connection: Duration::from_secs(15),
        failing: Duration::from_secs(30),
        recovery: Duration::from_secs(15),
        late: Duration::from_secs(60),
        gap: Duration::from_secs(10),
        database_ping: Duration::from_secs(20),
        start_margin: Duration::from_secs(60),
        position_expiry: Duration::from_hours(24),
        missing_handler: Duration::from_secs(60),
        settle: Duration::from_secs(30),
    };

    /// The periods that apply.
    #[must_use]
    pub fn current() -> Self {
        #[cfg(feature = "failpoints")]
        if let Some(hook) = HOOK.get() {
            return hook();
        }
        Self::DEFAULT
    }

    /// Lets `hook` choose the periods of this process. The first hook stays.
    #[cfg(feature = "failpoints")]
    pub fn replace(hook: fn() -> Self) {
        let _ = HOOK.set(hook);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests on servers have shorter periods, so they do not notice a default that is too long.
    #[test]
    fn work_that_stands_still_is_reported_within_a_minute() {
        let it = Periods::DEFAULT;
        let times = [
            it.silent,
            it.inactive + it.consumer_watch,
            it.consumer_watch + it.early_heartbeat,
            it.outbox_backlog + it.early_heartbeat,
            it.consumer_backlog + it.early_heartbeat,
            it.settings_check + it.early_heartbeat,
            it.stream_watch + it.consumer_backlog + it.failing + it.early_heartbeat,
            it.failing + it.heartbeat,
            it.gap + it.consumer_backlog + it.failing + it.early_heartbeat,
            it.late,
            it.queue_repair,
        ];
        for time in times {
            assert!(time <= Duration::from_mins(1), "{times:?}");
        }
    }

    #[test]
    fn a_late_heartbeat_is_no_problem() {
        let it = Periods::DEFAULT;
        let late = it.heartbeat + Duration::from_secs(5);
        assert!(late <= it.silent && late <= it.inactive && late <= it.copy_check);
    }
}
