//! Notices that messages do not arrive although the source reports no error.

use std::time::Duration;

use outbox_core::{broker::SourceBacklog, internal::counted};
use tokio::time::Instant;

use crate::ingest::problems::IngestProblems;

/// A symptom counts as a problem only after this time, which is longer than a rebalance of Kafka's consumer group.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Compares what one source delivers with what its broker reports.
#[derive(Debug)]
pub(super) struct SourceWatchdog {
    broker: String,
    consumer: String,
    problems: IngestProblems,
    /// The last call to the source has timed out without a message.
    is_idle: bool,
    /// The time since which messages wait in the broker while the source delivers none.
    starved_since: Option<Instant>,
    /// The time since which the consumer has a second reader.
    shared_since: Option<Instant>,
    /// The time at which the source was last replaced because it delivered none of the waiting messages.
    replaced_at: Option<Instant>,
}

impl SourceWatchdog {
    pub(super) const fn new(broker: String, consumer: String, problems: IngestProblems) -> Self {
        Self {
            broker,
            consumer,
            problems,
            is_idle: false,
            starved_since: None,
            shared_since: None,
            replaced_at: None,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Records that the source has had no message for some seconds.
    pub(super) const fn set_idle(&mut self) {
        self.is_idle = true;
    }

    /// Records that the source has answered in time, or that it was not asked because the queue is full.
    pub(super) const fn set_active(&mut self) {
        self.is_idle = false;
        self.starved_since = None;
    }

    /// Clears all symptoms and the problem, because this process no longer reads the consumer.
    pub(super) fn reset(&mut self) {
        self.set_active();
        self.observe(&SourceBacklog::default());
    }

    /// Updates the symptoms from a count of the backlog, and reports a problem for a symptom that has lasted.
    pub(super) fn observe(&mut self, backlog: &SourceBacklog) {
        let has_second_reader = backlog.readers > Some(1);
        let is_starving = self.is_idle && backlog.pending > 0;
        self.shared_since =
            has_second_reader.then(|| self.shared_since.unwrap_or_else(Instant::now));
        self.starved_since = is_starving.then(|| self.starved_since.unwrap_or_else(Instant::now));

        let has_lasted = |since: Instant| since.elapsed() > GRACE_PERIOD;
        let is_shared = self.shared_since.is_some_and(has_lasted);
        let is_starved = self.starved_since.is_some_and(has_lasted);
        let broker = &self.broker;
        let consumer = &self.consumer;
        let problem = if is_shared {
            Some(format!(
                "another program also reads `{consumer}` in {broker}, and can take its messages: stop that program"
            ))
        } else {
            is_starved.then(|| {
                format!(
                    "{broker} has {} for `{consumer}`, and delivers none",
                    counted(backlog.pending, "message")
                )
            })
        };
        self.problems.set_reader_problem(problem);
    }

    /// Returns whether the caller should close the source and open a new one, because the source has delivered none of
    /// the waiting messages for [`GRACE_PERIOD`]. After `true`, that period begins again.
    ///
    /// A new source can help, because a broker's client can keep an outdated view of its cluster.
    pub(super) fn needs_new_source(&mut self) -> bool {
        let is_due = self.starved_since.is_some_and(|since| {
            self.replaced_at.map_or(since, |at| at.max(since)).elapsed() > GRACE_PERIOD
        });
        if is_due {
            self.replaced_at = Some(Instant::now());
        }
        is_due
    }
}
