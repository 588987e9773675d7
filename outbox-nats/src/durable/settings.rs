//! Reads and marks the settings of a consumer at the server.

use outbox_core::subject::union;
use serde_json::{Value, json};

use super::{disjoint::disjoint, old_filters::for_old_server};
use crate::api::{JsonSettings, metadata};

const SUBJECTS: &str = "outbox.subjects";
const FILTERS: &str = "outbox.filters";

/// Marks a consumer as a durable of the framework.
pub(crate) fn mark(settings: &mut JsonSettings) {
    metadata::set(settings, "outbox", Some("1"));
}

/// The subjects that a consumer handles in all streams, if its durable records them.
pub(crate) fn recorded_subjects(settings: &JsonSettings) -> Option<Vec<&str>> {
    Some(metadata::get(settings, SUBJECTS)?.split(' ').collect())
}

pub(crate) fn record_subjects(settings: &mut JsonSettings, subjects: &[String]) {
    if !subjects.is_empty() {
        metadata::set(settings, SUBJECTS, Some(&subjects.join(" ")));
    }
}

/// The filters in a consumer's settings; none means everything.
pub(crate) fn filters(settings: &JsonSettings) -> Vec<String> {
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

/// The filters that handlers have asked for. The server has a wider filter for two that it cannot have together. The messages that only the
/// wider filter matches are acknowledged, so a handler that is added for them needs a backfill.
pub(crate) fn subscribed(settings: &JsonSettings) -> Vec<String> {
    let present = filters(settings);
    let recorded = metadata::get(settings, FILTERS).map(|text| union(text.split(' ')));
    // Another program can have changed the filters.
    let is_current = |recorded: &Vec<String>| {
        [disjoint(recorded), for_old_server(recorded)].contains(&disjoint(&present))
    };
    recorded.filter(is_current).unwrap_or(present)
}

/// Sets the `filters` that [`subscribed`] returns, and the `wide` ones of the server.
pub(crate) fn subscribe(settings: &mut JsonSettings, filters: &[String], wide: &[String]) {
    let exact = union(filters.iter().map(String::as_str));
    let text = (exact != wide).then(|| exact.join(" "));
    metadata::set(settings, FILTERS, text.as_deref());
    settings.remove("filter_subject");
    settings.insert("filter_subjects".to_owned(), json!(wide));
}
