//! The warning before a stream's age limit deletes messages.

use std::time::Duration;

use crate::{
    broker::{ConsumerProgress, StreamWindow},
    problem::{Problem, ProblemKind},
    text::{counted, rough},
};

/// The time until the oldest message expires, if it has used half of its time.
pub(super) fn time_left(window: &StreamWindow) -> Option<Duration> {
    let age = window.oldest?;
    Some(window.max_age?.saturating_sub(age)).filter(|left| *left < age)
}

/// Reports messages that have used half of their time.
#[must_use]
pub fn expiring(progress: &ConsumerProgress) -> Option<Problem> {
    let (left, window) = progress
        .windows
        .iter()
        .filter_map(|it| Some((time_left(it)?, it)))
        .min_by_key(|(left, _)| *left)?;
    let (name, count) = (&progress.name, window.pending + window.ack_pending);
    let summary = format!(
        "consumer `{name}` has {} in stream `{}`, and the first expires in {}",
        counted(count, "message"),
        window.stream,
        rough(left)
    );
    Some(
        Problem::new(ProblemKind::MessagesExpiring, summary)
            .of_consumer(name)
            .with_count(count),
    )
}
