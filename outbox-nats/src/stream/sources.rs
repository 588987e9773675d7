//! Streams that have subjects, and also copy other streams.
//!
//! A wildcard that overlaps such a stream can match the copies, too. The consumer reads the originals, and would get them twice.

use outbox_core::subject::overlaps;
use serde_json::Value;

use super::ensure::subjects;
use crate::api::Settings;

/// Narrows `filters` to the stream's subjects, if it copies a stream of the same account and domain.
pub(crate) fn without_copies(stream: &Settings, filters: &[String]) -> Vec<String> {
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

/// The filter of the subjects that two overlapping filters both match.
fn intersection(one: &str, other: &str) -> String {
    let (mut one, mut other, mut tokens) = (one.split('.'), other.split('.'), Vec::new());
    while let Some(pair) = one.next().zip(other.next()) {
        match pair {
            (">", token) => tokens.extend([token].into_iter().chain(&mut other)),
            (token, ">") => tokens.extend([token].into_iter().chain(&mut one)),
            ("*", token) | (token, _) => tokens.push(token),
        }
    }
    tokens.join(".")
}
