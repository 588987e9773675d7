//! Finds values that a type writes as JSON, and loses or changes when it reads that JSON.

use std::collections::VecDeque;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Number, Value};

use serde_path_to_error::{Path, Segment};

use super::fields::{self, ANY_KEY, FieldPath};

/// Describes the field of `value` that would not arrive as it is, with a fix. `written` is the JSON of `value`, and `read` is what
/// the decoded value writes. The text has no value, and no key of a map.
///
/// A `null` equals an absent field, because `skip_serializing_if` turns one into the other.
#[must_use]
pub fn find_loss(
    value: &(impl Serialize + ?Sized),
    written: &[u8],
    read: Option<&[u8]>,
) -> Option<String> {
    let has_null = str::from_utf8(written).is_ok_and(|json| json.contains("null"));
    if has_null && let Some(path) = fields::find_non_finite(value) {
        return Some(format!(
            "{path} has a number that is NaN or infinite, which JSON writes as `null`: use a finite number, or `None`"
        ));
    }
    let Alteration { path, kind } = compare(written, read?, Nulls::MayVanish).err()?;
    let path = without_keys(path, value);
    Some(match kind {
        AlterationKind::Missing => format!(
            "{path} is lost when it is read. Remove its `skip_deserializing`, or skip it in both directions. In an `untagged` enum, \
             an earlier variant can also match: give the enum a `tag` or `deny_unknown_fields`"
        ),
        AlterationKind::Rounded => format!(
            "{path} is read as another number. Look for a `deserialize_with` or `skip_deserializing`, or an `untagged` enum that \
             has a float before an integer"
        ),
        AlterationKind::Changed => format!(
            "{path} is changed when it is read, as by `deserialize_with`, `from` or `skip_deserializing`. Give the field the value \
             that it has after reading"
        ),
    })
}

/// Names the field of `value` that JSON cannot hold, with a fix.
#[must_use]
pub fn find_unwritable(value: &impl Serialize) -> Option<String> {
    let error =
        serde_path_to_error::serialize(value, &mut serde_json::Serializer::new(std::io::sink()))
            .err()?;
    let path = without_keys(field_path(error.path()), value);
    Some(format!(
        "{path} cannot be written as JSON. The keys of a map must be texts or numbers, a variant must not have `skip`, and a variant \
         of an enum with `tag` must have fields"
    ))
}

/// Names the field of `value` that its type cannot read from its JSON `written`.
#[must_use]
pub fn find_unreadable<T: Serialize + DeserializeOwned>(
    value: &T,
    written: &[u8],
) -> Option<String> {
    let error = serde_path_to_error::deserialize::<_, T>(
        &mut serde_json::Deserializer::from_slice(written),
    )
    .err()?;
    let mut path = field_path(error.path());
    // Serde buffers the content of a `flatten`, `tag` or `untagged`, and then knows no path in it.
    let json = serde_json::from_slice(written).unwrap_or_default();
    let failed = error
        .path()
        .iter()
        .try_fold(&json, |json: &Value, segment| match segment {
            Segment::Seq { index } => json.get(index),
            Segment::Map { key } | Segment::Enum { variant: key } => json.get(key),
            Segment::Unknown => None,
        });
    if let Some(FieldPath(inner)) = failed.and_then(find_number_keys) {
        path.0.splice(..0, inner);
        return Some(format!(
            "{} has numbers as keys, which serde cannot read below `flatten`, `tag` or `untagged`: use texts as keys",
            without_keys(path, value)
        ));
    }
    (!path.0.is_empty()).then(|| format!("{} cannot be read", without_keys(path, value)))
}

fn find_number_keys(json: &Value) -> Option<FieldPath> {
    match json {
        Value::Object(map)
            if !map.is_empty() && map.keys().all(|key| key.parse::<i128>().is_ok()) =>
        {
            Some(FieldPath::default())
        }
        Value::Object(map) => map
            .iter()
            .find_map(|(name, field)| Some(find_number_keys(field)?.within(name))),
        Value::Array(items) => items.iter().find_map(find_number_keys),
        _ => None,
    }
}

fn field_path(path: &Path) -> FieldPath {
    let names = path.iter().rev().filter_map(|segment| match segment {
        Segment::Map { key } | Segment::Enum { variant: key } => Some(key.clone()),
        Segment::Seq { .. } | Segment::Unknown => None,
    });
    FieldPath(names.collect())
}

/// Hides the keys of maps, because they are data.
fn without_keys(mut path: FieldPath, value: &(impl Serialize + ?Sized)) -> FieldPath {
    let names = fields::names(value);
    for key in path.0.iter_mut().filter(|key| !names.contains(*key)) {
        ANY_KEY.clone_into(key);
    }
    path
}

/// Returns whether the JSON `read` has each value of the JSON `written`, also each `null`.
#[must_use]
pub fn keeps_values(written: &[u8], read: &[u8]) -> bool {
    compare(written, read, Nulls::MustStay).is_ok()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Nulls {
    MayVanish,
    MustStay,
}

struct Alteration {
    path: FieldPath,
    kind: AlterationKind,
}

enum AlterationKind {
    Missing,
    Rounded,
    Changed,
}

impl From<AlterationKind> for Alteration {
    fn from(kind: AlterationKind) -> Self {
        Self {
            path: FieldPath::default(),
            kind,
        }
    }
}

/// The order of items does not count, because a `HashSet` has none. Further fields do not count either, because they are
/// the defaults of skipped fields.
fn compare(written: &[u8], read: &[u8], nulls: Nulls) -> Result<(), Alteration> {
    if written == read {
        return Ok(());
    }
    match [written, read].map(|json| serde_json::from_slice(json).map(ordered)) {
        [Ok(written), Ok(read)] => keeps(&written, &read, nulls),
        // A `RawValue` can be deeper than the parser's limit. Such a payload is not compared.
        _ => Ok(()),
    }
}

/// Sorts all keys and items, so that the partner of an item is usually the first one that remains.
fn ordered(mut value: Value) -> Value {
    match &mut value {
        Value::Array(items) => {
            items
                .iter_mut()
                .for_each(|item| *item = ordered(item.take()));
            items.sort_by_cached_key(ToString::to_string);
        }
        Value::Object(fields) => {
            let values = fields.values_mut();
            values.for_each(|field| *field = ordered(field.take()));
            fields.sort_keys();
        }
        _ => {}
    }
    value
}

fn keeps(written: &Value, read: &Value, nulls: Nulls) -> Result<(), Alteration> {
    match (written, read) {
        (Value::Object(written), Value::Object(read)) => {
            written.iter().try_for_each(|(name, written)| {
                let kept = match read.get(name) {
                    Some(read) => keeps(written, read, nulls),
                    None if written.is_null() && nulls == Nulls::MayVanish => Ok(()),
                    None => Err(AlterationKind::Missing.into()),
                };
                kept.map_err(|Alteration { path, kind }| Alteration {
                    path: path.within(name),
                    kind,
                })
            })
        }
        (Value::Array(written), Value::Array(read)) if written.len() == read.len() => {
            let mut remaining = VecDeque::from_iter(read);
            let mut unmatched = Vec::new();
            for written in written {
                match remaining
                    .iter()
                    .position(|read| keeps(written, read, nulls).is_ok())
                {
                    Some(found) => drop(remaining.remove(found)),
                    None => unmatched.push(written),
                }
                // A few such items are enough to name the field, and each of them costs a search.
                if unmatched.len() > 8 {
                    break;
                }
            }
            unmatched
                .first()
                .zip(remaining.front())
                .map_or(Ok(()), |(written, read)| keeps(written, read, nulls))
        }
        (Value::Number(written), Value::Number(read)) => {
            let is_equal =
                written == read || whole(written).is_some_and(|number| whole(read) == Some(number));
            is_equal.ok_or_else(|| AlterationKind::Rounded.into())
        }
        _ => (written == read).ok_or_else(|| AlterationKind::Changed.into()),
    }
}

/// Returns the exact value of a whole number. `3` and `3.0` have the same.
fn whole(number: &Number) -> Option<i128> {
    let is_whole = |float: &f64| float.fract() == 0.0 && float.abs() < i128::MAX as f64;
    let of_float = || number.as_f64().filter(is_whole).map(|float| float as i128);
    number.as_i128().or_else(of_float)
}
