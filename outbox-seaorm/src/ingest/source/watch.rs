//! Notices that messages do not arrive although the source reports no error.

use std::time::Duration;

use outbox_core::{broker::SourceBacklog, internal::counted};
use tokio::time::Instant;

use crate::ingest::problems::Problems;

/// Longer than a rebalance.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Watch {
    broker: String,
    consumer: String,
    problems: Problems,
    /// Whether the source had nothing when it was last asked.
    is_idle: bool,
    /// Since when messages wait in the broker, and the source has none.
    starved_since: Option<Instant>,
    /// Since when the consumer has a second reader.
    shared_since: Option<Instant>,
    /// When a starved source was last replaced.
    replaced_at: Option<Instant>,
}

impl Watch {
    pub(super) const fn new(broker: String, consumer: String, problems: Problems) -> Self {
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

    /// The source has had no message for some seconds.
    pub(super) const fn idle(&mut self) {
        self.is_idle = true;
    }

    /// The source has returned, or was not asked.
    pub(super) const fn active(&mut self) {
        (self.is_idle, self.starved_since) = (false, None);
    }

    /// This process no longer reads the consumer.
    pub(super) fn reset(&mut self) {
        self.active();
        self.observe(&SourceBacklog::default());
    }

    pub(super) fn observe(&mut self, backlog: &SourceBacklog) {
        let lasts = |since: &mut Option<Instant>, holds: bool| {
            *since = holds.then(|| since.unwrap_or_else(Instant::now));
            since.is_some_and(|since| since.elapsed() > GRACE_PERIOD)
        };
        let is_shared = lasts(&mut self.shared_since, backlog.readers > Some(1));
        let is_starved = lasts(&mut self.starved_since, self.is_idle && backlog.pending > 0);
        let Self {
            broker, consumer, ..
        } = &*self;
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
        self.problems.set_of_reader(problem);
    }

    /// Whether to replace a starved source now. A client can keep an outdated view of its cluster.
    pub(super) fn needs_new_source(&mut self) -> bool {
        let is_due = self.starved_since.is_some_and(|since| {
            self.replaced_at.map_or(since, |at| at.max(since)).elapsed() > GRACE_PERIOD
        });
        self.replaced_at = is_due.then(Instant::now).or(self.replaced_at);
        is_due
    }
}
