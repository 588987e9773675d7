//! The problems of a consumer that runs on every instance. Only its process knows them: it has no dead letters, and
//! operators do not see its backlog.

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

/// A skipped message is reported for so long.
const REPORTED: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub(crate) struct Instance {
    /// The messages that were skipped with less than [`REPORTED`] between them, and the time and error of the last one.
    skipped: Option<(u64, Instant, String)>,
    /// The undelivered messages, and since when there have been some.
    backlog: Option<(u64, Instant)>,
}

impl Instance {
    pub(crate) fn skipped(&mut self, error: &str) {
        self.skipped = Some((
            self.recent().map_or(0, |(count, ..)| *count) + 1,
            Instant::now(),
            error.to_owned(),
        ));
    }

    /// The broker has `pending` undelivered messages.
    pub(crate) fn counted(&mut self, pending: u64) {
        let since = self.backlog.map_or_else(Instant::now, |(_, since)| since);
        self.backlog = (pending > 0).then_some((pending, since));
    }

    fn recent(&self) -> Option<&(u64, Instant, String)> {
        self.skipped
            .as_ref()
            .filter(|(_, at, _)| at.elapsed() < REPORTED)
    }

    pub(crate) fn problems(&self, consumer: &str, is_idle: bool) -> Vec<Problem> {
        let component = || Component::Consumer(consumer.to_owned());
        let skipped = self.recent().map(|(count, _, error)| {
            let messages = counted(*count, "message");
            let summary = format!("consumer `{consumer}` has skipped {messages}");
            Problem::failure(summary, error)
                .of(component())
                .about("skipped")
        });
        let flow = if is_idle { Flow::Still } else { Flow::Moving };
        let backlog = self.backlog.and_then(|(pending, since)| {
            Stage::new(component(), pending, since.elapsed()).problem(flow, &[])
        });
        skipped.into_iter().chain(backlog).collect()
    }
}
