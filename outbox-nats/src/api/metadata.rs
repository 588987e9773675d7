//! Reads and writes the `metadata` field in the settings of streams and consumers.

use serde_json::{Map, Value};

/// The prefix of the metadata keys that outbox writes.
pub(crate) const PREFIX: &str = "outbox.";

pub(crate) fn get<'a>(settings: &'a Map<String, Value>, key: &str) -> Option<&'a str> {
    settings.get("metadata")?.get(key)?.as_str()
}

/// Sets an entry, or removes the entry if `value` is `None`. Other entries stay.
pub(crate) fn set(settings: &mut Map<String, Value>, key: &str, value: Option<&str>) {
    let mut entries = match settings.remove("metadata") {
        Some(Value::Object(entries)) => entries,
        _ => Map::new(),
    };
    match value {
        Some(value) => entries.insert(key.to_owned(), value.into()),
        None => entries.remove(key),
    };
    settings.insert("metadata".to_owned(), entries.into());
}

/// Copies the metadata entries whose keys begin with [`PREFIX`], which are those that outbox has written.
pub(crate) fn copy(from: &Map<String, Value>, to: &mut Map<String, Value>) {
    let entries = from.get("metadata").and_then(Value::as_object);
    for (key, value) in entries.into_iter().flatten() {
        if key.starts_with(PREFIX) {
            set(to, key, value.as_str());
        }
    }
}
