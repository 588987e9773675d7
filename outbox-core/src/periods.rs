//! This module has the intervals of polls and the thresholds of reports, which tests shorten.
//!
//! Users cannot change them. The tests of this workspace replace them, with the feature `failpoints`. Leases and
//! time-outs do not belong here: a busy machine would exceed short ones.

use std::time::Duration;

#[cfg(feature = "failpoints")]
static HOOK: std::sync::OnceLock<fn() -> Periods> = std::sync::OnceLock::new();

/// The intervals and thresholds that all crates of outbox use.
#[derive(Debug, Clone, Copy)]
pub struct Periods {
    /// How often a runtime renews its row in the database.
    pub heartbeat: Duration,
    /// The shortest time between two heartbeats. A change of a runtime's state, such as a new problem, causes a
    /// heartbeat before the regular one.
    pub early_heartbeat: Duration,
    /// A process is reported as silent when its last heartbeat is this old.
    pub silent: Duration,
    /// A consumer is reported when none of its processes has sent a heartbeat for this time. This time plus
    /// `consumer_watch` is below a minute, so the report comes within a minute.
    pub inactive: Duration,
    /// How long a starting runtime waits if the broker shows a reader of one of its consumers, and the database has no
    /// heartbeat of that reader. A runtime that cannot send heartbeats stops reading. So a reader that is still unknown
    /// after this time uses another copy of the database, and the start fails.
    pub copy_check: Duration,
    /// How often a runtime asks the processes of its service whether they have its database.
    pub copy_question: Duration,
    /// How often a runtime looks for losses, and counts the messages of consumers without a process.
    pub consumer_watch: Duration,
    /// A consumer that would repeat the work of a longer time needs an operator, because its outside calls would repeat.
    pub longest_repeat: Duration,
    /// How often a runtime reads the operators' overview for its metrics.
    pub service_watch: Duration,
    /// How often the leader's process measures the backlog of the outbox.
    pub outbox_backlog: Duration,
    /// How often a consumer asks the broker for its backlog.
    pub consumer_backlog: Duration,
    /// How often a runtime counts the dead letters, and updates their copies in the DLQ.
    pub dead_letter_count: Duration,
    /// How often a runtime reads which consumers and relays the operators have paused.
    pub operator_requests: Duration,
    /// How long a process keeps polling frequently after it has found a message that another process wrote without a
    /// notification. More such messages are likely to follow.
    pub flow: Duration,
    /// How often a consumer looks for replayed dead letters.
    pub replay_poll: Duration,
    /// How often a runtime checks the database's settings.
    pub settings_check: Duration,
    /// How often a consumer checks its queue in the database for missing rows.
    pub queue_repair: Duration,
    /// The pause between two of the relay's scans of `outbox_held`, which look for events that can return to the
    /// outbox. Some changes start a scan earlier.
    pub held_walk: Duration,
    /// How often a consumer asks NATS which streams carry its subjects.
    pub stream_watch: Duration,
    /// How often a consumer's objects in RabbitMQ or Kafka are declared again.
    pub source_check: Duration,
    /// The shortest time between two attempts to open PostgreSQL's logical replication stream. Each failure doubles the
    /// pause, up to about ten minutes.
    pub replication_retry: Duration,
    /// A connection of outbox is closed after it has been idle for this time.
    pub idle_connection: Duration,
    /// An operation that has failed for this time is reported as an error, and no longer as a notice. A relay or a
    /// consumer that has done no work for this time counts as stalled.
    pub failing: Duration,
    /// A failing operation counts as recovered when it has not failed for this time. The time is longer than the pause
    /// between two tries.
    pub recovery: Duration,
    /// An event or a message that has waited for this time counts as late, and can cause a problem in the health
    /// report.
    pub late: Duration,
    /// An ordered consumer is reported after it has waited this long for an earlier message, which the broker has
    /// delivered but this process has not received.
    pub gap: Duration,
    /// How often the consumers ping their database while it works.
    pub database_ping: Duration,
    /// If outbox computes the time at which a JetStream consumer starts to read, the consumer starts this much earlier.
    /// The clocks of broker and database can differ, and the consumer would otherwise skip messages.
    pub start_margin: Duration,
    /// The shortest time after which a broker forgets the position of a consumer that does not read. Kafka before 2.0
    /// does so after a day.
    pub position_expiry: Duration,
    /// If this process has no handler for a message, the message waits for a process that has one. The wait ends this
    /// long after the last heartbeat of such a process.
    pub missing_handler: Duration,
    /// The time for which the old and the new processes of a service may publish to different brokers.
    pub rollout: Duration,
    /// The test kit's `Test::settle`, which waits until all messages are handled, fails if nothing progresses for this
    /// time.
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
        copy_question: Duration::from_secs(60),
        consumer_watch: Duration::from_secs(20),
        longest_repeat: Duration::from_hours(1),
        service_watch: Duration::from_secs(30),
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
        rollout: Duration::from_mins(10),
        settle: Duration::from_secs(30),
    };

    /// Returns the periods of this process: the defaults, unless a test has replaced them.
    #[must_use]
    pub fn current() -> Self {
        #[cfg(feature = "failpoints")]
        if let Some(hook) = HOOK.get() {
            return hook();
        }
        Self::DEFAULT
    }

    /// Lets `hook` choose the periods of this process. Only the first hook is installed.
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
        let periods = Periods::DEFAULT;
        let times = [
            periods.silent,
            periods.inactive + periods.consumer_watch,
            periods.consumer_watch + periods.early_heartbeat,
            periods.outbox_backlog + periods.early_heartbeat,
            periods.consumer_backlog + periods.early_heartbeat,
            periods.settings_check + periods.early_heartbeat,
            periods.stream_watch
                + periods.consumer_backlog
                + periods.failing
                + periods.early_heartbeat,
            periods.failing + periods.heartbeat,
            periods.gap + periods.consumer_backlog + periods.failing + periods.early_heartbeat,
            periods.late,
            periods.queue_repair,
        ];
        for time in times {
            assert!(time <= Duration::from_mins(1), "{times:?}");
        }
    }

    #[test]
    fn a_late_heartbeat_is_no_problem() {
        let periods = Periods::DEFAULT;
        let late = periods.heartbeat + Duration::from_secs(5);
        assert!(late <= periods.silent && late <= periods.inactive && late <= periods.copy_check);
    }
}
