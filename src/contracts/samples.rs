//! Finds event types that accept fewer values than their schema allows.
//!
//! For example, a `SocketAddr` has the schema of any string, and a map with `u8` keys has the schema of a map with
//! `u64` keys. This module generates sample values from a schema, and decodes them with the event's codec. The
//! contract lists the refused samples in the schema, so that the comparison does not trust that schema.

use serde_json::{Map, Value, json};

use super::alternatives::{self, Alternative};
use crate::{IntegrationEvent, codec::Codec};

/// The keyword under which a schema lists the samples that its type refuses.
pub(super) const REFUSED: &str = "x-refused-samples";

/// The largest number of sample values that are generated from one schema.
const MAX_SAMPLES: usize = 1024;
/// The deepest nesting of a sample. This limit ends the samples of a recursive type.
const MAX_DEPTH: usize = 8;
/// The greatest length of a sample string or array.
const MAX_LENGTH: u64 = 256;

/// A part of serde's error for an untagged enum. That error does not say which value was refused.
const UNTAGGED: &str = "untagged enum";

/// Valid strings for the formats and the patterns that schemars writes. The two patterns describe the integer keys of a
/// map. Their strings include values outside the ranges of the 8-bit, 16-bit and 32-bit types, so that a map with such
/// a key type refuses one of them.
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

/// The fields that the sample of an object has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SampleFields {
    /// The sample has every field for which a valid value is known.
    All,
    /// The sample has only one field. If the object is a variant of an enum, it also has the tag that names the
    /// variant.
    ///
    /// In a sample with all fields, one refused field would hide the others, because serde stops at the first value
    /// that it refuses. A sample with a single field avoids that. serde reports missing fields last, so their absence
    /// does not hide a refusal of the single field.
    Single,
}

/// Returns the samples of `schema` that the event `E` refuses, each with serde's error.
pub(super) fn refused<E: IntegrationEvent>(schema: &Value) -> Vec<Value> {
    let mut refused: Vec<Value> = Vec::new();
    for fields in [SampleFields::Single, SampleFields::All] {
        for sample in samples(schema, schema, fields, 0) {
            let Err(error) = E::Codec::decode(sample.to_string().as_bytes()) else {
                continue;
            };
            let error_with_position = error.to_string();
            let error = error_with_position
                .split(" at line ")
                .next()
                .unwrap_or_default();
            let is_expected = match fields {
                // The error of an untagged enum proves nothing here, because serde also reports it for a sample that
                // only lacks fields.
                SampleFields::Single => error.contains(UNTAGGED),
                // An earlier sample has already shown this error.
                SampleFields::All => refused.iter().any(|entry| entry["error"] == error),
            };
            if !is_expected && !error.starts_with("missing field") {
                refused.push(json!({ "sample": sample, "error": error }));
            }
        }
    }
    refused
}

/// Returns whether an entry of [`refused`] shows which value was refused. If the publisher has an equal entry, the
/// comparison assumes that both services have the same type for that value.
///
/// The result is `false` in two cases. The error of an untagged enum names no value. And in a tuple, serde stops at the
/// first refused item, so the later items are not tested.
pub(super) fn is_about_one_value(entry: &Value) -> bool {
    let names_a_value = entry["error"]
        .as_str()
        .is_some_and(|error| !error.contains(UNTAGGED));
    names_a_value && !has_tuple(&entry["sample"])
}

fn has_tuple(sample: &Value) -> bool {
    match sample {
        Value::Array(items) => items.len() > 1 || items.iter().any(has_tuple),
        Value::Object(fields) => fields.values().any(has_tuple),
        _ => false,
    }
}

/// Returns values that `schema` allows. References are resolved in `root`.
fn samples(schema: &Value, root: &Value, fields: SampleFields, depth: usize) -> Vec<Value> {
    if depth >= MAX_DEPTH {
        return Vec::new();
    }
    let nested_samples = |schema: &Value| samples(schema, root, fields, depth + 1);
    alternatives::of(schema, root)
        .into_iter()
        .flatten()
        .flat_map(|alternative| of_alternative(&alternative, fields, &nested_samples))
        .take(MAX_SAMPLES)
        .collect()
}

/// Returns the samples of one alternative. `nested_samples` generates the samples of an item or a field.
fn of_alternative(
    schema: &Alternative,
    fields: SampleFields,
    nested_samples: &dyn Fn(&Value) -> Vec<Value>,
) -> Vec<Value> {
    if let Some(value) = schema.get("const") {
        return vec![value.clone()];
    }
    match text(schema, "type") {
        None | Some("null") => vec![Value::Null],
        Some("boolean") => vec![json!(true)],
        Some("integer" | "number") => of_number(schema),
        Some("string") => of_string(schema),
        Some("array") => of_array(schema, nested_samples),
        _ => of_object(schema, fields, nested_samples),
    }
}

/// Returns the lowest and the highest value of a number, cut to the 64 bits that a `Value` can hold.
fn of_number(schema: &Alternative) -> Vec<Value> {
    let bounds = alternatives::range(schema);
    let lowest = bounds
        .min
        .map_or(1, |min| i64::try_from(min).unwrap_or(i64::MIN));
    let mut samples = vec![json!(lowest)];
    if let Some(max) = bounds.max
        && text(schema, "format") != Some("int128")
    {
        samples.push(i64::try_from(max).map_or(json!(u64::MAX), Value::from));
    }
    samples
}

/// Returns the samples of a string. An unknown format or pattern has no sample, because no valid string is known.
fn of_string(schema: &Alternative) -> Vec<Value> {
    if let Some(format) = text(schema, "format").or_else(|| text(schema, "pattern")) {
        return valid_texts(format)
            .iter()
            .map(|valid| json!(valid))
            .collect();
    }
    let length = length(schema, "minLength").or_else(|| length(schema, "maxLength"));
    vec![json!("?".repeat(length.unwrap_or(2)))]
}

fn of_array(schema: &Alternative, nested_samples: &dyn Fn(&Value) -> Vec<Value>) -> Vec<Value> {
    let min_items = length(schema, "minItems");
    // Each column has the samples of one position in the array.
    let columns = match schema.get("items") {
        Some(Value::Array(items)) => items.iter().map(nested_samples).collect(),
        Some(item) => {
            let count = min_items.or_else(|| length(schema, "maxItems"));
            vec![nested_samples(item); count.unwrap_or(1)]
        }
        None => Vec::new(),
    };
    let mut samples: Vec<_> = rows(&columns).map(Value::from).collect();
    if min_items.unwrap_or(0) == 0 {
        samples.push(json!([]));
    }
    samples
}

fn of_object(
    schema: &Alternative,
    fields: SampleFields,
    nested_samples: &dyn Fn(&Value) -> Vec<Value>,
) -> Vec<Value> {
    // Each column has the sample entries of one field, or of one kind of key in a map.
    let mut columns = Vec::new();
    for (name, field) in entries(schema, "properties") {
        columns.push(sample_entries(&[name], nested_samples(field)));
    }
    for (pattern, field) in entries(schema, "patternProperties") {
        columns.push(sample_entries(valid_texts(pattern), nested_samples(field)));
    }
    if let Some(field) = schema.get("additionalProperties")
        && *field != false
    {
        columns.push(sample_entries(&["??"], nested_samples(field)));
    }
    // A field without a known valid value is left out. Its empty column would prevent all samples of the object.
    columns.retain(|column| !column.is_empty());
    if fields == SampleFields::All || columns.is_empty() {
        return rows(&columns)
            .map(|row| Map::from_iter(row).into())
            .collect();
    }
    let tags: Map<_, _> = entries(schema, "properties")
        .filter_map(|(name, field)| Some((name.clone(), field.get("const")?.clone())))
        .collect();
    let with_tags = |entry| Map::from_iter(tags.clone().into_iter().chain([entry])).into();
    columns.into_iter().flatten().map(with_tags).collect()
}

/// Pairs keys with values, so that each key and each value appears at least once. The shorter list is repeated.
fn sample_entries(keys: &[&str], values: Vec<Value>) -> Vec<(String, Value)> {
    let count = values.len().max(keys.len());
    let repeated_keys = keys.iter().map(|key| (*key).to_owned()).cycle();
    repeated_keys
        .zip(values.into_iter().cycle())
        .take(count)
        .collect()
}

/// Returns rows with one value of each column, so that each value appears at least once. Shorter columns are
/// repeated. Returns no row if a column is empty.
fn rows<T: Clone>(columns: &[Vec<T>]) -> impl Iterator<Item = Vec<T>> {
    let count = columns.iter().map(Vec::len).max().unwrap_or(1);
    (0..count).filter_map(|row| {
        columns
            .iter()
            .map(|column| column.iter().cycle().nth(row).cloned())
            .collect()
    })
}

/// Returns valid strings for a format or a pattern. The result is empty if [`TEXTS`] does not list the format.
fn valid_texts(format: &str) -> &'static [&'static str] {
    let entry = TEXTS.iter().find(|(known, _)| *known == format);
    entry.map(|(_, texts)| *texts).unwrap_or_default()
}

fn text<'a>(schema: &'a Alternative, keyword: &str) -> Option<&'a str> {
    schema.get(keyword)?.as_str()
}

fn length(schema: &Alternative, keyword: &str) -> Option<usize> {
    let length = schema.get(keyword)?.as_u64()?;
    usize::try_from(length.min(MAX_LENGTH)).ok()
}

fn entries<'a>(
    schema: &'a Alternative,
    keyword: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> {
    schema
        .get(keyword)
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
}
