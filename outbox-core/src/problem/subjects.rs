//! The rule for subjects that a consumer is subscribed to, and that none of its builds handles.

use super::{Problem, ProblemKind};
use crate::{broker::ConsumerProgress, message::subject::covers};

/// The subscribed subjects that `handled` does not cover.
#[must_use]
pub fn unhandled<'a>(progress: &'a ConsumerProgress, handled: &[&String]) -> Vec<&'a String> {
    // The subjects of a transform differ from those in the code.
    let comparable = progress
        .subjects
        .iter()
        .filter(|_| !progress.is_transformed);
    let is_handled = |subject: &String| handled.iter().any(|own| covers(own, subject));
    comparable.filter(|subject| !is_handled(subject)).collect()
}

/// A notice. The dead letters of the subject are a separate problem.
#[must_use]
pub fn problem(consumer: &str, subject: &str) -> Problem {
    let summary = format!(
        "consumer `{consumer}` is subscribed to `{subject}`, which is not a subject of any running build"
    );
    let mut problem = Problem::new(ProblemKind::NoProcess, summary);
    problem.subject = Some(subject.to_owned());
    problem.of_consumer(consumer).about(subject).notice_if(true)
}
