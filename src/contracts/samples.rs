//! Finds types that accept less than their schema says.
//!
//! The schema of a `SocketAddr` is that of any text, and a map with `u8` keys has the schema of one with `u64` keys. So sample values of a
//! schema are decoded, and the schema lists those that the type refuses.

use serde_json::{Map, Value, json};

use super::alternatives::{self, Alternative};
use crate::{IntegrationEvent, codec::Codec};

/// The keyword of that list.
pub(super) const REFUSED: &str = "x-refused-samples";

/// The most samples of one schema, and their deepest nesting.
const MOST: usize = 1024;
const DEPTH: usize = 8;

/// A word of serde's error for an untagged enum. That error does not say which value was refused.
const UNTAGGED: &str = "untagged enum";

/// Valid texts of the formats and the patterns that schemars writes.
const TEXTS: [(&str, &[&str]); 11] = [
    ("date", &["2024-01-31"]),
    ("date-time", &["2024-01-31T12:00:00Z"]),
    ("ip", &["1.2.3.4", "::1"]),
    ("ipv4", &["1.2.3.4"]),
    ("ipv6", &["::1"]),
    ("partial-date-time", &["2024-01-31T12:00:00"]),
    ("partial-time", &["12:00:00"]),
    ("uri", &["https://example.com/"]),
    ("uuid", &["00000000-0000-0000-0000-000000000001"]),
    (r"^\d+$", &["0", "256", "65536", "4294967296"]),
    (r"^-?\d+$", &["0", "-129", "-32769", "-2147483649"]),
];

/// Whether a sample has all fields of an object, or one field and the tags.
///
/// serde stops at the first value that it refuses, and reports a missing field last. So single fields do not hide each other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fields {
    All,
    Single,
}

/// The refused samples, each with serde's error. A field without a known valid value is left out.
pub(super) fn refused<E: IntegrationEvent>(schema: &Value) -> Vec<Value> {
    let mut refused: Vec<Value> = Vec::new();
    for fields in [Fields::Single, Fields::All] {
        for sample in samples(schema, schema, fields, 0) {
            let Err(error) = E::Codec::decode(sample.to_string().as_bytes()) else {
                continue;
            };
            let error = error.to_string();
            let error = error.split(" at line ").next().unwrap_or_default();
            let is_expected = match fields {
                Fields::Single => error.contains(UNTAGGED),
                Fields::All => refused.iter().any(|it| it["error"] == error),
            };
            if !is_expected && !error.starts_with("missing field") {
                refused.push(json!({ "sample": sample, "error": error }));
            }
        }
    }
    refused
}

/// Whether an entry of [`refused`] is about one value. If the publisher has the same entry, both have the same type there.
pub(super) fn is_about_one_value(entry: &Value) -> bool {
    fn has_tuple(value: &Value) -> bool {
        match value {
            Value::Array(items) => items.len() > 1 || items.iter().any(has_tuple),
            Value::Object(fields) => fields.values().any(has_tuple),
            _ => false,
        }
    }
    entry["error"]
        .as_str()
        .is_some_and(|it| !it.contains(UNTAGGED))
        && !has_tuple(&entry["sample"])
}

fn samples(schema: &Value, root: &Value, fields: Fields, depth: usize) -> Vec<Value> {
    let alternatives = alternatives::of(schema, root).filter(|_| depth < DEPTH);
    let of_one = |it: Alternative| of_alternative(&it, root, fields, depth + 1).unwrap_or_default();
    alternatives
        .into_iter()
        .flatten()
        .flat_map(of_one)
        .take(MOST)
        .collect()
}

fn of_alternative(
    schema: &Alternative,
    root: &Value,
    fields: Fields,
    depth: usize,
) -> Option<Vec<Value>> {
    if let Some(value) = schema.get("const") {
        return Some(vec![value.clone()]);
    }
    let text = |name: &str| schema.get(name).and_then(Value::as_str);
    let length = |name: &str| usize::try_from(schema.get(name)?.as_u64()?.min(256)).ok();
    let samples = |schema: &Value| samples(schema, root, fields, depth);
    Some(match text("type") {
        None | Some("null") => vec![Value::Null],
        Some("boolean") => vec![json!(true)],
        Some("integer" | "number") => {
            let (low, high) = alternatives::range(schema);
            let low = low.map_or(1, |it| i64::try_from(it).unwrap_or(i64::MIN));
            let high = high.map(|it| i64::try_from(it).map_or(json!(u64::MAX), |it| json!(it)));
            let high = high.filter(|_| text("format") != Some("int128"));
            [json!(low)].into_iter().chain(high).collect()
        }
        Some("string") => match text("format").or_else(|| text("pattern")) {
            Some(name) => texts(name)?.iter().map(|it| json!(it)).collect(),
            None => vec![json!(
                "?".repeat(
                    length("minLength")
                        .or_else(|| length("maxLength"))
                        .unwrap_or(2)
                )
            )],
        },
        Some("array") => {
            let items = match schema.get("items") {
                Some(Value::Array(items)) => items.iter().map(samples).collect(),
                Some(item) => vec![
                    samples(item);
                    length("minItems")
                        .or_else(|| length("maxItems"))
                        .unwrap_or(1)
                ],
                None => Vec::new(),
            };
            let empty = (length("minItems").unwrap_or(0) == 0).then(|| json!([]));
            rows(&items).map(Value::from).chain(empty).collect()
        }
        _ => of_object(schema, fields, &samples),
    })
}

fn of_object(
    schema: &Alternative,
    fields: Fields,
    samples: &dyn Fn(&Value) -> Vec<Value>,
) -> Vec<Value> {
    let entries = |name: &str| {
        schema
            .get(name)
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
    };
    // Each column has the samples of one field.
    let mut columns = Vec::new();
    let mut add = |keys: &[&str], schema: &Value| {
        let values = samples(schema);
        let count = values.len().max(keys.len());
        let pairs = keys
            .iter()
            .map(|it| (*it).to_owned())
            .cycle()
            .zip(values.into_iter().cycle());
        columns.push(pairs.take(count).collect::<Vec<_>>());
    };
    for (name, field) in entries("properties") {
        add(&[name], field);
    }
    for (pattern, field) in entries("patternProperties") {
        add(texts(pattern).unwrap_or_default(), field);
    }
    if let Some(field) = schema
        .get("additionalProperties")
        .filter(|it| **it != false)
    {
        add(&["??"], field);
    }
    columns.retain(|column| !column.is_empty());
    if fields == Fields::All || columns.is_empty() {
        return rows(&columns)
            .map(|row| Map::from_iter(row).into())
            .collect();
    }
    let is_tag = |field: &Value| field.get("const").is_some();
    let tags = entries("properties").filter(|(_, field)| is_tag(field));
    let tags: Map<_, _> = tags
        .map(|(name, field)| (name.clone(), field["const"].clone()))
        .collect();
    let with_tags = |field| Map::from_iter(tags.clone().into_iter().chain([field])).into();
    columns.into_iter().flatten().map(with_tags).collect()
}

fn texts(name: &str) -> Option<&'static [&'static str]> {
    TEXTS.iter().find(|it| it.0 == name).map(|it| it.1)
}

/// Combinations in which each value of each column appears. None if a column is empty.
fn rows<T: Clone>(columns: &[Vec<T>]) -> impl Iterator<Item = Vec<T>> {
    let count = columns.iter().map(Vec::len).max().unwrap_or(1);
    (0..count).filter_map(|row| {
        columns
            .iter()
            .map(|it| it.iter().cycle().nth(row).cloned())
            .collect()
    })
}
