//! This module warns before a stream's age limit deletes messages that a consumer has not handled.

use std::time::Duration;

use crate::{
    broker::{ConsumerProgress, StreamWindow},
    problem::{Problem, ProblemKind},
    text::{counted, rough},
};

/// Returns the time until the consumer's oldest message expires, if that message has passed half of the stream's age
/// limit.
pub(super) fn time_left(window: &StreamWindow) -> Option<Duration> {
    let age = window.oldest?;
    Some(window.max_age?.saturating_sub(age)).filter(|left| *left < age)
}

/// Returns a problem if a waiting message has passed half of its stream's age limit.
#[must_use]
pub fn expiring(progress: &ConsumerProgress) -> Option<Problem> {
    let (left, window) = progress
        .windows
        .iter()
        .filter_map(|window| Some((time_left(window)?, window)))
        .min_by_key(|(left, _)| *left)?;
    let name = &progress.name;
    let count = window.pending + window.ack_pending;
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
