//! This module tracks the problems of a consumer that runs on every instance. Only the consumer's own process can
//! report them, because the consumer has no dead letters, and operators do not see its backlog.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    component::Component,
    problem::{
        Problem,
        stage::{Flow, Stage},
    },
    text::counted,
};

/// The time for which the health report shows a skipped message.
const REPORTED: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub(crate) struct InstanceProblems {
    skipped: Option<SkippedMessages>,
    backlog: Option<InstanceBacklog>,
}

/// A series of skipped messages, with less than [`REPORTED`] between one and the next.
#[derive(Debug)]
struct SkippedMessages {
    count: u64,
    last_at: Instant,
    last_error: String,
}

/// The messages that the broker has not delivered to this process yet.
#[derive(Debug, Clone, Copy)]
struct InstanceBacklog {
    pending: u64,
    /// The time since which the backlog has not been empty.
    since: Instant,
}

impl InstanceProblems {
    pub(crate) fn record_skip(&mut self, error: &str) {
        let earlier = self.recent_skips().map_or(0, |skipped| skipped.count);
        self.skipped = Some(SkippedMessages {
            count: earlier + 1,
            last_at: Instant::now(),
            last_error: error.to_owned(),
        });
    }

    /// Records that the broker has `pending` undelivered messages.
    pub(crate) fn record_backlog(&mut self, pending: u64) {
        let since = self
            .backlog
            .map_or_else(Instant::now, |backlog| backlog.since);
        self.backlog = (pending > 0).then_some(InstanceBacklog { pending, since });
    }

    fn recent_skips(&self) -> Option<&SkippedMessages> {
        self.skipped
            .as_ref()
            .filter(|skipped| skipped.last_at.elapsed() < REPORTED)
    }

    pub(crate) fn problems(&self, consumer: &str, flow: Flow) -> Vec<Problem> {
        let component = || Component::Consumer(consumer.to_owned());
        let skipped = self.recent_skips().map(|skipped| {
            let messages = counted(skipped.count, "message");
            let summary = format!("consumer `{consumer}` has skipped {messages}");
            Problem::failure(summary, &skipped.last_error)
                .of(component())
                .about("skipped")
        });
        let backlog = self.backlog.and_then(|backlog| {
            Stage::new(component(), backlog.pending, backlog.since.elapsed()).problem(flow, &[])
        });
        skipped.into_iter().chain(backlog).collect()
    }
}
