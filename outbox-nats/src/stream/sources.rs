//! Streams that have subjects, and also copy other streams.
//!
//! A wildcard that overlaps such a stream can match the copies, too. The consumer reads the originals, and would get them twice.

use outbox_core::subject::{intersection, overlaps};
use serde_json::Value;

use super::ensure::subjects;
use crate::api::JsonSettings;

/// Narrows `filters` to the stream's subjects, if it copies a stream of the same account and domain.
pub(crate) fn without_copies(stream: &JsonSettings, filters: &[String]) -> Vec<String> {
    let sources = stream.get("sources").and_then(Value::as_array);
    let is_local = |source: &Value| source.get("external").is_none_or(Value::is_null);
    if !sources.into_iter().flatten().any(is_local) {
        return filters.to_vec();
    }
    let mut narrow = Vec::new();
    for own in &subjects(stream) {
        let overlapping = filters.iter().filter(|filter| overlaps(filter, own));
        narrow.extend(overlapping.map(|filter| intersection(filter, own)));
    }
    narrow
}
