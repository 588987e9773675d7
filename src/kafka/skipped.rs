//! This module remembers which records of a shared topic a consumer has skipped.
//!
//! The group's offsets pass these records. A handler that a later release adds never gets them, so that is reported as
//! a loss. The records are not read again, because the inbox can have forgotten the handled records between them.

use std::collections::{BTreeMap, BTreeSet};

use outbox_core::{
    broker::{SourceSpec, StartAt},
    internal::one_line,
    subject,
};
use serde::{Deserialize, Serialize};

use super::record::{self, SkippedRecord};

/// The most event types that each list has, so that the baseline stays small.
const MAX_TYPES: usize = 100;
/// The most bytes of an event type or a subject in a list.
const MAX_NAME: usize = 160;

/// A summary of the records that a consumer has skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SkippedRecords {
    /// For each event type, one filter that matches the subjects of all its skipped records. The type is empty for
    /// records that are no CloudEvents, and for the types beyond the limits.
    subjects: BTreeMap<String, String>,
    /// The types of the skipped CloudEvents that had no subject.
    types: BTreeSet<String>,
    /// The consumer's filters that have matched none of the skipped records, or whose loss is already reported.
    checked_filters: BTreeSet<String>,
}

impl SkippedRecords {
    /// Returns the empty summary of a source that reads `filters`.
    pub(super) fn new(filters: &[String]) -> Self {
        Self {
            checked_filters: filters.iter().cloned().collect(),
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.subjects.is_empty() && self.types.is_empty()
    }

    pub(super) fn add(&mut self, record: SkippedRecord) {
        match record {
            SkippedRecord::OtherSubject {
                event_type,
                subject,
            } => self.add_subject(&event_type, &subject),
            SkippedRecord::OtherType(event_type) => self.add_type(event_type),
            SkippedRecord::Anonymous => {}
        }
    }

    fn add_subject(&mut self, event_type: &str, subject: &str) {
        let has_room = self.subjects.len() < MAX_TYPES && event_type.len() <= MAX_NAME;
        let is_listed = has_room || self.subjects.contains_key(event_type);
        let key = if is_listed { event_type } else { "" };
        let subject = if subject.len() > MAX_NAME {
            ">"
        } else {
            subject
        };
        let filter = match self.subjects.get(key) {
            Some(filter) if subject::covers(filter, subject) => return,
            Some(filter) => common_filter(filter, subject),
            None => subject.to_owned(),
        };
        self.subjects.insert(key.to_owned(), filter);
    }

    fn add_type(&mut self, event_type: String) {
        if self.types.len() < MAX_TYPES && event_type.len() <= MAX_NAME {
            self.types.insert(event_type);
        }
    }

    /// Adds the records that a source has skipped.
    pub(super) fn merge(&mut self, of_source: &Self) {
        if self.subjects.is_empty() {
            self.checked_filters.clone_from(&of_source.checked_filters);
        }
        // The source can lack a filter that a new build has just added. That filter must be checked again.
        self.checked_filters
            .retain(|filter| of_source.checked_filters.contains(filter));
        for (event_type, filter) in &of_source.subjects {
            self.add_subject(event_type, filter);
        }
        for event_type in &of_source.types {
            self.add_type(event_type.clone());
        }
    }

    /// Describes the skipped records that the consumer `spec` now has a handler for. Each loss is returned once.
    pub(super) fn take_missed(&mut self, spec: &SourceSpec) -> Option<String> {
        let mut missed = Vec::new();
        for filter in &spec.subjects {
            let is_new = !self.subjects.is_empty() && self.checked_filters.insert(filter.clone());
            let overlaps = |skipped: &String| subject::overlaps(filter, skipped);
            if is_new && self.subjects.values().any(overlaps) {
                missed.push(format!("of subject `{filter}`"));
            }
        }
        let is_handled = |event_type: &String| record::subject_of_type(event_type, spec).is_some();
        for event_type in self.types.extract_if(.., is_handled) {
            missed.push(format!("of type `{}`", one_line(&event_type, MAX_NAME)));
        }
        if missed.is_empty() || spec.start_of_added == StartAt::Now {
            return None;
        }
        Some(format!(
            "the consumer has skipped records {} before it had their handler, and does not read them again",
            missed.join(" and ")
        ))
    }
}

/// Returns the narrowest filter that matches the subjects of both filters.
fn common_filter(one: &str, other: &str) -> String {
    let one = Vec::from_iter(one.split('.'));
    let other = Vec::from_iter(other.split('.'));
    let shared = one.len().min(other.len());
    let mut tokens = Vec::new();
    for (index, (token, other_token)) in one.iter().zip(&other).enumerate() {
        let ends_early = index + 1 == shared && one.len() != other.len();
        if ends_early || *token == ">" || *other_token == ">" {
            tokens.push(">");
            break;
        }
        tokens.push(if token == other_token { token } else { "*" });
    }
    tokens.join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(filters: &[&str]) -> SourceSpec {
        let mut spec = SourceSpec::default();
        spec.subjects = filters.iter().map(|it| (*it).to_owned()).collect();
        spec
    }

    #[test]
    fn a_common_filter_covers_both_subjects() {
        for (one, other, expected) in [
            ("a.eu.x", "a.us.x", "a.*.x"),
            ("a.b", "a.b.c", "a.>"),
            ("a.>", "a.b.c", "a.>"),
            ("a", "b.c", ">"),
        ] {
            assert_eq!(common_filter(one, other), expected);
        }
    }

    #[test]
    fn a_filter_is_checked_again_if_an_older_source_skips_its_records() {
        let old = spec(&["a.eu.x"]);
        let new = spec(&["a.eu.x", "a.y"]);
        let mut of_source = SkippedRecords::new(&old.subjects);
        of_source.add_subject("x", "a.us.x");
        of_source.add_subject("x", "a.de.x");
        let mut saved = SkippedRecords::default();
        saved.merge(&of_source);
        assert_eq!(saved.take_missed(&new), None);

        of_source.add_subject("y", "a.y");
        saved.merge(&of_source);
        assert!(saved.take_missed(&new).unwrap().contains("`a.y`"));
        assert_eq!(saved.take_missed(&new), None);
    }
}
