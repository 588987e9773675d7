//! This module reports the subjects that a consumer is subscribed to, and for which none of its running processes has a
//! handler. It also reports the subjects whose events no consumer has taken.

use std::time::Duration;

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

/// Returns the notice of a subject whose handler has moved to the consumer `to`.
#[must_use]
pub fn moved(consumer: &str, subject: &str, to: &str) -> Problem {
    let mut notice = problem(consumer, subject).notice_if(true);
    notice.summary = format!(
        "the handler of `{subject}` has moved from consumer `{consumer}` to `{to}`. `{consumer}` still gets copies, so that \
         the deploy can be rolled back"
    );
    notice.with_circumstance(Some(Circumstance::Moved))
}

/// Returns the problem of a consumer without a process, whose handlers run in the consumer `to`. The inbox prunes nothing
/// that such a consumer has not read, so the problem needs a person after a day.
#[must_use]
pub fn replaced(progress: &ConsumerProgress, to: &str) -> Problem {
    let name = &progress.name;
    let summary = format!(
        "the handlers of consumer `{name}` run in `{to}`. `{name}` has no process, and keeps {} for a deploy that needs it again",
        counted(progress.pending + progress.ack_pending, "message")
    );
    let is_recent = progress
        .oldest
        .is_none_or(|oldest| oldest < Duration::from_hours(24));
    let problem = Problem::new(ProblemKind::NoProcess, summary).of_consumer(name);
    problem
        .notice_if(is_recent)
        .with_circumstance(Some(Circumstance::Moved))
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
