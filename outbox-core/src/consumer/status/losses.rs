//! The problems of a consumer that runs on every instance. Only its process knows them: it has no dead letters, and operators
//! do not see its backlog.

use std::time::Duration;

use tokio::time::Instant;

use crate::{problem::Problem, text::rough};

/// A skipped message is reported for so long.
const REPORTED: Duration = Duration::from_mins(5);
/// A backlog is reported if it has not shrunk for so long.
const BEHIND: Duration = Duration::from_secs(40);

#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// The messages that were skipped with less than [`REPORTED`] between them.
    count: u64,
    last: Option<(Instant, String)>,
    pending: u64,
    /// Since when the backlog has not shrunk.
    behind_since: Option<Instant>,
}

impl Losses {
    pub(crate) fn skipped(&mut self, error: &str) {
        self.count = self.recent_error().map_or(0, |_| self.count) + 1;
        self.last = Some((Instant::now(), error.to_owned()));
    }

    /// The broker has `pending` undelivered messages.
    pub(crate) fn counted(&mut self, pending: u64) {
        let has_shrunk = pending < std::mem::replace(&mut self.pending, pending);
        let since = self.behind_since.unwrap_or_else(Instant::now);
        self.behind_since = (pending > 0 && !has_shrunk).then_some(since);
    }

    fn recent_error(&self) -> Option<&String> {
        let (at, error) = self.last.as_ref()?;
        (at.elapsed() < REPORTED).then_some(error)
    }

    pub(crate) fn problem(&self, consumer: &str) -> Option<Problem> {
        let consumer = consumer.to_owned();
        if let Some(error) = self.recent_error() {
            let (count, error) = (self.count, error.clone());
            return Some(Problem::MessagesSkipped {
                consumer,
                count,
                error,
            });
        }
        let behind = self.behind_since?.elapsed();
        (behind > BEHIND).then(|| Problem::ConsumerError {
            consumer,
            error: format!(
                "its backlog of {} messages has not shrunk for {}; make its handlers faster, or raise its concurrency",
                self.pending,
                rough(behind)
            ),
        })
    }
}
