//! Narrows filters for a stream that has its own subjects, and also copies other streams.
//!
//! A filter with a wildcard can match both the stream's own messages and the copied ones. The consumer also reads the
//! original streams, so without the narrowing it would get the copied messages twice.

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
