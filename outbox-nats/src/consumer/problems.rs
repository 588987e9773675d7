//! Collects the reasons why a consumer cannot read some of its streams, for the health report.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// The part of a subscription that a problem concerns. Each topic has at most one problem at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProblemTopic {
    /// The consumer has subjects that no stream carries.
    Subjects,
    /// The stream of this name cannot be read.
    Stream(String),
}

#[derive(Debug, Clone, Default)]
pub(super) struct StreamProblems(Arc<Mutex<BTreeMap<ProblemTopic, String>>>);

impl StreamProblems {
    /// Records the problem of a topic, or clears it if `error` is `None`. A new problem is logged.
    pub(super) fn set(&self, consumer: &str, topic: ProblemTopic, error: Option<String>) {
        let mut problems = self.0.lock();
        let Some(error) = error else {
            problems.remove(&topic);
            return;
        };
        if problems.insert(topic, error.clone()).is_none() {
            tracing::warn!(consumer, error, "the consumer cannot read all its streams");
        }
    }

    pub(super) fn text(&self) -> Option<String> {
        let problems = self.0.lock();
        let all: Vec<_> = problems.values().map(String::as_str).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}
