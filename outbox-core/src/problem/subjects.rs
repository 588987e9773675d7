//! This module reports the subjects that a consumer is subscribed to, and for which none of its running processes has a
//! handler. It also reports the subjects whose events no consumer has taken.

use super::{Circumstance, Problem, ProblemKind};
use crate::{broker::ConsumerProgress, message::subject::covers, text::counted};

/// Returns the subscribed subjects that `handled` does not cover.
#[must_use]
pub fn unhandled<'a>(progress: &'a ConsumerProgress, handled: &[&String]) -> Vec<&'a String> {
    // A stream that rewrites subjects reports the rewritten ones, which cannot be compared with those of the handlers.
    if progress.is_transformed {
        return Vec::new();
    }
    let is_handled = |subject: &String| handled.iter().any(|own| covers(own, subject));
    progress
        .subjects
        .iter()
        .filter(|subject| !is_handled(subject))
        .collect()
}

/// Returns the problem of a subject without a handler. The subject's dead letters are a separate problem.
#[must_use]
pub fn problem(consumer: &str, subject: &str) -> Problem {
    let summary = format!(
        "consumer `{consumer}` is subscribed to `{subject}`, which is not a subject of any running build"
    );
    let mut problem = Problem::new(ProblemKind::NoProcess, summary);
    problem.subject = Some(subject.to_owned());
    problem.of_consumer(consumer).about(subject)
}

/// Returns the problem of `count` events that no consumer has taken.
#[must_use]
pub fn unread(subject: &str, count: u64) -> Problem {
    let summary = format!(
        "no consumer has taken {} of `{subject}`",
        counted(count, "event")
    );
    let mut problem = Problem::new(ProblemKind::NoProcess, summary);
    problem.subject = Some(subject.to_owned());
    let problem = problem.about(subject).with_count(count);
    problem.with_circumstance(Some(Circumstance::UnreadEvents))
}
