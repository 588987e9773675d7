//! Reads and writes a durable's filters, and the metadata that outbox keeps in the durable's settings.

use outbox_core::subject::union;
use serde_json::{Value, json};

use super::{disjoint::disjoint, old_filters::for_old_server};
use crate::api::{JsonSettings, metadata};

const SUBJECTS: &str = "outbox.subjects";
const FILTERS: &str = "outbox.filters";
const PROVISIONED: &str = "outbox.provisioned";

/// Marks a durable as one that outbox manages.
pub(crate) fn mark(settings: &mut JsonSettings) {
    metadata::set(settings, "outbox", Some("1"));
}

/// Returns the subjects that a consumer handles in all streams, if its durable records them.
pub(crate) fn recorded_subjects(settings: &JsonSettings) -> Option<Vec<&str>> {
    Some(metadata::get(settings, SUBJECTS)?.split(' ').collect())
}

pub(crate) fn record_subjects(settings: &mut JsonSettings, subjects: &[String]) {
    if !subjects.is_empty() {
        metadata::set(settings, SUBJECTS, Some(&subjects.join(" ")));
    }
}

/// Returns whether `outbox provision` has allowed the start of each build to adapt the consumer's durables to its handlers.
pub(crate) fn is_provisioned(settings: &JsonSettings) -> bool {
    metadata::get(settings, PROVISIONED).is_some()
}

pub(super) fn mark_provisioned(settings: &mut JsonSettings) {
    metadata::set(settings, PROVISIONED, Some("1"));
}

/// Returns the filters that the server applies. A durable without filters gets all subjects, so the result is then `>`.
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

/// Returns the filters that the consumer's handlers have asked for, in any version of the service.
///
/// The filters on the server can be wider, because filters that overlap or trigger a bug of older servers are replaced.
/// Messages that only such a wider filter matches are acknowledged without a handler. So if a handler is added for them
/// later, they must be read again in a backfill.
pub(crate) fn subscribed(settings: &JsonSettings) -> Vec<String> {
    let present = filters(settings);
    let recorded = metadata::get(settings, FILTERS).map(|text| union(text.split(' ')));
    // The list in the metadata is ignored if it does not lead to the filters that the server has now. Another program
    // has then changed these filters.
    let is_current = |recorded: &Vec<String>| {
        [disjoint(recorded), for_old_server(recorded)].contains(&disjoint(&present))
    };
    recorded.filter(is_current).unwrap_or(present)
}

/// Writes `wide` into the settings, as the filters that the server applies. `filters` are the exact filters that the
/// handlers need. If the two differ, `filters` are stored in the metadata, where [`subscribed`] reads them.
pub(crate) fn subscribe(settings: &mut JsonSettings, filters: &[String], wide: &[String]) {
    let exact = union(filters.iter().map(String::as_str));
    let text = (exact != wide).then(|| exact.join(" "));
    metadata::set(settings, FILTERS, text.as_deref());
    settings.remove("filter_subject");
    settings.insert("filter_subjects".to_owned(), json!(wide));
}
