//! Finds events whose type a handler takes, and whose subject does not lead to that handler.
//!
//! A program that writes events with SQL can misspell a subject. No broker refuses such an event if a stream or a topic
//! has a wildcard, and no consumer gets it.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{
    message::subject::overlaps,
    problem::Problem,
    relay::PublishedKind,
    store::{ConsumerDescription, Process},
    text::one_line,
};

/// The time for which a wrong subject is reported after its last event.
const REPORT_FOR: Duration = Duration::from_hours(1);
/// The most wrong subjects that are reported. Each heartbeat stores their problems.
const MAX_REPORTED: usize = 5;

/// The wrong subjects, each with the time at which the relay has last published it.
#[derive(Default)]
pub(super) struct WrongSubjects(BTreeMap<PublishedKind, Instant>);

impl WrongSubjects {
    /// Compares the newly `published` events with the handlers of `processes`. Returns the problems of all subjects
    /// that are still wrong, so that a deploy of a matching handler ends a problem.
    pub(super) fn update(
        &mut self,
        published: impl IntoIterator<Item = PublishedKind>,
        processes: &[Process],
    ) -> Vec<Problem> {
        let consumers = Vec::from_iter(processes.iter().flat_map(|process| {
            let description = &process.description;
            let durable = description.consumers.iter();
            durable.chain(&description.instance_consumers)
        }));
        let now = Instant::now();
        self.0.extend(published.into_iter().map(|kind| (kind, now)));

        let mut problems = Vec::new();
        self.0.retain(|kind, last_published| {
            let is_reported =
                problems.len() < MAX_REPORTED && last_published.elapsed() < REPORT_FOR;
            let found = is_reported.then(|| problem(kind, &consumers)).flatten();
            let is_wrong = found.is_some();
            problems.extend(found);
            is_wrong
        });
        problems
    }
}

/// Returns the problem of events that no consumer gets, although one of `consumers` has a handler for their type.
fn problem(kind: &PublishedKind, consumers: &[&ConsumerDescription]) -> Option<Problem> {
    let PublishedKind {
        event_type,
        subject,
    } = kind;
    let mut expected = None;
    for consumer in consumers {
        for handler in &consumer.handlers {
            let has_type = handler.event_type.as_ref() == Some(event_type);
            let filter = handler.subject.as_ref().or(handler.event_subject.as_ref());
            let takes_type = has_type || handler.event_type.is_none();
            if takes_type && filter.is_some_and(|filter| overlaps(filter, subject)) {
                return None;
            }
            // A handler with its own `subject` can leave out some events of its type on purpose.
            if has_type && let Some(declared) = &handler.event_subject {
                expected = Some((&consumer.name, declared));
            }
        }
    }
    let (consumer, declared) = expected?;
    let subject = one_line(subject, 200);
    let summary = format!(
        "events of type `{event_type}` were published on `{subject}`, where no handler gets them"
    );
    let error = format!(
        "consumer `{consumer}` expects this type on `{declared}`; correct the subject in the program that writes these \
         events, and publish them again. This report ends an hour after the last such event"
    );
    Some(Problem::failure(summary, &error).about(&format!("{event_type} on {subject}")))
}
