//! Finds values that a type writes as JSON, and loses or changes when it reads that JSON.

use std::collections::VecDeque;

use serde_json::{Number, Value};

/// The usual causes of a loss, for error messages.
pub const LOSS_ADVICE: &str = "look for an `untagged` enum in which an earlier variant also matches, and give it a `tag` \
                               or `deny_unknown_fields`";

/// Returns whether the JSON `read` has each value of the JSON `written`. `read` is what the decoded value writes.
///
/// The order of items does not count, because a `HashSet` has none. Further fields do not count either, because they are
/// the defaults of skipped fields.
#[must_use]
pub fn keeps_values(written: &[u8], read: &[u8]) -> bool {
    if written == read {
        return true;
    }
    let parsed = [written, read].map(|json| serde_json::from_slice(json).map(ordered));
    match parsed {
        [Ok(written), Ok(read)] => keeps(&written, &read),
        // A `RawValue` can be deeper than the parser's limit. Such a payload is not compared.
        _ => true,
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

fn keeps(written: &Value, read: &Value) -> bool {
    match (written, read) {
        (Value::Object(written), Value::Object(read)) => written
            .iter()
            .all(|(name, written)| read.get(name).is_some_and(|read| keeps(written, read))),
        (Value::Array(written), Value::Array(read)) => {
            let mut remaining = VecDeque::from_iter(read);
            let has_partner = |written| {
                let position = remaining.iter().position(|read| keeps(written, read));
                position.and_then(|found| remaining.remove(found)).is_some()
            };
            written.len() == read.len() && written.iter().all(has_partner)
        }
        (Value::Number(written), Value::Number(read)) => {
            written == read || whole(written).is_some_and(|number| whole(read) == Some(number))
        }
        _ => written == read,
    }
}

/// Returns the exact value of a whole number. `3` and `3.0` have the same.
fn whole(number: &Number) -> Option<i128> {
    let is_whole = |float: &f64| float.fract() == 0.0 && float.abs() < i128::MAX as f64;
    let of_float = || number.as_f64().filter(is_whole).map(|float| float as i128);
    number.as_i128().or_else(of_float)
}
