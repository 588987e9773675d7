//! Compares the actual settings on the server with the settings that the code desires.

use std::fmt;

use serde_json::Value;

use crate::api::{JsonSettings, metadata};

/// One setting that differs.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Difference {
    pub(crate) field: String,
    pub(crate) actual: Value,
    pub(crate) desired: Value,
}

/// Returns the `desired` settings that have another value in `actual`. An absent setting counts as its zero value.
pub(crate) fn differences(actual: &JsonSettings, desired: &JsonSettings) -> Vec<Difference> {
    desired
        .iter()
        .filter_map(|(field, desired)| {
            let actual = actual.get(field).unwrap_or(&Value::Null);
            (!same(actual, desired)).then(|| Difference {
                field: field.clone(),
                actual: actual.clone(),
                desired: desired.clone(),
            })
        })
        .collect()
}

fn same(actual: &Value, desired: &Value) -> bool {
    if is_zero(actual) && is_zero(desired) {
        return true;
    }
    match (actual, desired) {
        (Value::Array(actual), Value::Array(desired)) => {
            let found = |one| desired.iter().any(|other| same(one, other));
            actual.len() == desired.len() && actual.iter().all(found)
        }
        (Value::Object(actual), Value::Object(desired)) => {
            actual.keys().chain(desired.keys()).all(|name| {
                let value =
                    |settings: &JsonSettings| settings.get(name).cloned().unwrap_or_default();
                is_added(name) || same(&value(actual), &value(desired))
            })
        }
        _ => actual == desired,
    }
}

/// Returns whether `name` is a metadata key that outbox, or a server from 2.11 on, adds. Such keys are not compared.
fn is_added(name: &str) -> bool {
    name.starts_with("_nats.") || name.starts_with(metadata::PREFIX)
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(values) => values.is_empty(),
        Value::Object(values) => values.is_empty(),
        Value::Bool(true) => false,
    }
}

/// Describes all differences in one line.
pub(crate) fn list(differences: &[Difference]) -> String {
    differences
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            field,
            actual,
            desired,
        } = self;
        write!(
            f,
            "`{field}` is {} on the server and {} in the code",
            DisplayedSetting {
                field,
                value: actual
            },
            DisplayedSetting {
                field,
                value: desired
            }
        )
    }
}

/// The readable form of a setting's value. JetStream has durations in nanoseconds, and they are shown with a unit.
pub(crate) struct DisplayedSetting<'a> {
    pub(crate) field: &'a str,
    pub(crate) value: &'a Value,
}

impl fmt::Display for DisplayedSetting<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DURATIONS: [&str; 4] = [
            "ack_wait",
            "max_age",
            "duplicate_window",
            "inactive_threshold",
        ];
        match (self.value, self.value.as_u64()) {
            (_, Some(0)) | (Value::Null, _) => f.write_str("not set"),
            (_, Some(nanos)) if DURATIONS.contains(&self.field) => {
                write!(f, "{:?}", std::time::Duration::from_nanos(nanos))
            }
            (Value::String(text), _) => f.write_str(text),
            (other, _) => other.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(value: &Value) -> JsonSettings {
        value.as_object().cloned().unwrap_or_default()
    }

    #[test]
    fn names_field_and_both_values() {
        let actual = settings(
            &json!({ "ack_wait": 30_000_000_000u64, "filter_subjects": ["b", "a"], "other": 1 }),
        );
        let desired = settings(
            &json!({ "ack_wait": 5_000_000_000u64, "filter_subjects": ["a", "b"], "backoff": [] }),
        );
        let found = differences(&actual, &desired);
        assert_eq!(
            list(&found),
            "`ack_wait` is 30s on the server and 5s in the code"
        );
    }

    #[test]
    fn what_the_server_adds_is_no_difference() {
        let differ = |actual: Value, desired: Value| {
            let actual = json!({ "x": actual });
            let desired = json!({ "x": desired });
            !differences(&settings(&actual), &settings(&desired)).is_empty()
        };
        let actual = json!({ "team": "shop", "_nats.level": "1", "_nats.ver": "2.12.0" });
        assert!(!differ(actual.clone(), json!({ "team": "shop" })));
        assert!(differ(actual.clone(), json!({ "team": "mall" })));
        assert!(differ(actual, json!({})));
        assert!(!differ(
            json!([{ "name": "A" }]),
            json!([{ "name": "A", "opt_start_seq": 0 }])
        ));
    }
}
