//! Reads and marks the settings of a consumer at the server.

use serde_json::Value;

use crate::api::{Settings, metadata};

const SUBJECTS: &str = "outbox.subjects";

/// Whether the framework has made a consumer with these settings.
pub(crate) fn is_ours(settings: &Settings) -> bool {
    metadata::get(settings, "outbox") == Some("1")
}

/// Marks a consumer as a durable of the framework.
pub(crate) fn mark(settings: &mut Settings) {
    metadata::set(settings, "outbox", Some("1"));
}

/// The subjects that a consumer handles in all streams, if its durable records them.
pub(crate) fn recorded_subjects(settings: &Settings) -> Option<Vec<&str>> {
    Some(metadata::get(settings, SUBJECTS)?.split(' ').collect())
}

pub(crate) fn record_subjects(settings: &mut Settings, subjects: &[String]) {
    if !subjects.is_empty() {
        metadata::set(settings, SUBJECTS, Some(&subjects.join(" ")));
    }
}

/// The filters in a consumer's settings; none means everything.
pub(crate) fn filters(settings: &Settings) -> Vec<String> {
    let several = settings
        .get("filter_subjects")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let one = settings.get("filter_subject");
    let filters: Vec<String> = several
        .chain(one)
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    if filters.is_empty() {
        vec![">".to_owned()]
    } else {
        filters
    }
}
