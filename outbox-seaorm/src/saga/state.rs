//! Defines the state of a saga, and converts it to and from JSON.
//!
//! After a rollback, an older build reads states that a newer build has written. It keeps the fields that it
//! does not know, so that the newer build finds them again.

use std::collections::BTreeMap;

use outbox_core::{
    error::DecodeError,
    internal::{find_loss, find_unreadable, find_unwritable, keeps_values},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::nested_fields::{StoredValue, is_within};

/// The largest state in bytes. Each message of a saga reads and writes the whole state.
const MAX_BYTES: usize = 1 << 20;

/// The data that a saga keeps between its messages. Implement it with `#[derive(SagaState)]`.
///
/// The state is stored as JSON, with at most 1 MiB. Give a field that you add later `#[serde(default)]`, or make it an
/// `Option`. A build keeps the fields that it does not know, unless the struct has
/// `#[serde(deny_unknown_fields)]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not the state of a saga",
    label = "expected a struct with `SagaState`",
    note = "add `#[derive(Serialize, Deserialize, SagaState)]` and `#[saga(name = \"..\")]` to `{Self}`"
)]
pub trait SagaState: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name under which the database keeps the sagas of this type: 1 to 64 ASCII letters, digits, `-` and `_`.
    const NAME: &'static str;
    /// The name that these sagas had before. The start accepts the new name only while the old one has no open saga and no
    /// process, because its messages would not find the open sagas.
    const RENAMED_FROM: Option<&'static str> = None;
    /// Whether a message may have another tenant than the saga's start had, or another value in its subject. By
    /// default, such a message becomes a dead letter.
    const IGNORE_SUBJECT_FIELDS: bool = false;
    /// Whether reading the state may lose or change a value that was written. By default, such a state is not saved, and
    /// its message becomes a dead letter.
    const LOSSY: bool = false;
}

/// The top-level fields of a JSON object. The values stay text, so that large numbers keep all their digits.
type Fields = BTreeMap<String, Box<RawValue>>;

/// The fields of a stored state that this build does not know.
#[derive(Debug, Default)]
pub(super) struct UnknownFields {
    top_level: Fields,
    /// The stored fields that have unknown fields inside.
    enclosing: Fields,
    /// The fields as this build has read them.
    known: Fields,
}

impl UnknownFields {
    /// Finds the fields of `stored` that `state` does not write. `state` must be the unchanged result of [`decode`].
    pub(super) fn of<S: SagaState>(stored: &[u8], state: &S) -> Self {
        let written = serde_json::to_vec(state).unwrap_or_default();
        let (Some(known), Some(mut others)) = (fields(&written), fields(stored)) else {
            return Self::default();
        };
        let loses_a_value = |name: &String, stored: &mut Box<RawValue>| {
            known
                .get(name)
                .is_some_and(|known| !is_within(stored, known))
        };
        let enclosing = others.extract_if(.., loses_a_value).collect();
        others.retain(|name, value| fits_beside::<S>(&known, name, value));
        Self {
            top_level: others,
            enclosing,
            known,
        }
    }

    fn is_empty(&self) -> bool {
        self.top_level.is_empty() && self.enclosing.is_empty()
    }

    /// Adds these fields to `new`, the fields of the changed state, wherever `S` still reads the same state.
    fn add_to<S: SagaState>(mut self, mut new: Fields) -> Fields {
        self.top_level
            .retain(|name, value| fits_beside::<S>(&new, name, value));
        for (name, stored) in self.enclosing {
            let (Some(known), Some(value)) = (self.known.get(&name), new.get(&name)) else {
                continue;
            };
            let Some(whole) = (StoredValue {
                stored: &stored,
                known,
            })
            .add_unknown(value) else {
                continue;
            };
            let mut tried = new.clone();
            tried.insert(name, whole);
            if is_same_state::<S>(&new, &tried) {
                new = tried;
            }
        }
        new.extend(self.top_level);
        new
    }
}

/// Returns whether `S` can read `known` with one more field. It cannot if `name` is a field of `known`, or is an
/// `alias` of such a field.
fn fits_beside<S: SagaState>(known: &Fields, name: &str, value: &RawValue) -> bool {
    if known.contains_key(name) {
        return false;
    }
    let mut all = known.clone();
    all.insert(name.to_owned(), value.to_owned());
    serde_json::to_vec(&all).is_ok_and(|json| serde_json::from_slice::<S>(&json).is_ok())
}

/// Returns whether `S` reads `more` as it reads `known`. It does not if an added field is an `alias`.
fn is_same_state<S: SagaState>(known: &Fields, more: &Fields) -> bool {
    let rewritten = |fields| {
        let state: S = serde_json::from_slice(&serde_json::to_vec(fields).ok()?).ok()?;
        serde_json::to_vec(&state).ok()
    };
    let both = rewritten(known).zip(rewritten(more));
    both.is_some_and(|(known, more)| keeps_values(&known, &more) && keeps_values(&more, &known))
}

fn fields(json: &[u8]) -> Option<Fields> {
    serde_json::from_slice(json).ok()
}

/// Reads a stored state. The error has no value of the state.
pub(super) fn decode<S: SagaState>(stored: &[u8]) -> Result<S, String> {
    serde_json::from_slice(stored).map_err(|error| {
        format!(
            "the stored state of saga `{}` is {}; the state is unchanged, and needs a build that can read it, for \
             example with `#[serde(default)]` on a new field",
            S::NAME,
            DecodeError::describe_json(&error)
        )
    })
}

/// Writes `state` together with the `unknown` fields. The error has no value of the state.
pub(super) fn encode<S: SagaState>(state: &S, unknown: UnknownFields) -> Result<Vec<u8>, String> {
    let name = S::NAME;
    // The error of a `Serialize` implementation can quote values of the state, which must stay out of logs.
    let unserialisable = |_| {
        format!(
            "the state of saga `{name}` was not saved: {}",
            find_unwritable(state).unwrap_or_default()
        )
    };
    let mut json = serde_json::to_vec(state).map_err(unserialisable)?;
    let read = serde_json::from_slice::<S>(&json);
    let rewritten = read
        .as_ref()
        .ok()
        .filter(|_| !S::LOSSY)
        .and_then(|read| serde_json::to_vec(read).ok());
    if let Some(loss) = find_loss(state, &json, rewritten.as_deref()) {
        let accept = if find_loss(state, &json, None).is_none() {
            ". If that is intended, add `lossy = true` to `#[saga(..)]`"
        } else {
            ""
        };
        return Err(format!(
            "the new state of saga `{name}` was not saved, because no later message could read it as it is: {loss}{accept}"
        ));
    }
    read.map_err(|error| {
        format!(
            "the new state of saga `{name}` was not saved, because no later message could read it: {}it is {}",
            find_unreadable(state, &json).map_or_default(|field| format!("{field}; ")),
            DecodeError::describe_json(&error)
        )
    })?;
    if !unknown.is_empty()
        && let Some(known) = fields(&json)
    {
        json = serde_json::to_vec(&unknown.add_to::<S>(known)).map_err(unserialisable)?;
    }
    if json.len() > MAX_BYTES {
        return Err(format!(
            "the state of saga `{name}` has {} bytes, and {MAX_BYTES} is the limit: keep large data in your own table",
            json.len()
        ));
    }
    Ok(json)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(alias = "sum")]
        total: f64,
        #[serde(alias = "remark", default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }

    impl SagaState for Order {
        const NAME: &'static str = "order";
    }

    fn changed(stored: &str, change: impl FnOnce(&mut Order)) -> Result<String, String> {
        let mut state = decode(stored.as_bytes())?;
        let unknown = UnknownFields::of(stored.as_bytes(), &state);
        change(&mut state);
        encode(&state, unknown).map(|json| String::from_utf8(json).unwrap())
    }

    #[test]
    fn unknown_fields_keep_each_digit() {
        let stored = r#"{"newer":340282366920938463463374607431768211455,"total":1.0}"#;
        assert_eq!(changed(stored, |_| {}).unwrap(), stored);
    }

    #[test]
    fn a_known_field_that_is_left_out_does_not_return() {
        for stored in [r#"{"total":1.0,"note":"a"}"#, r#"{"sum":1.0,"remark":"a"}"#] {
            let saved = changed(stored, |order| order.note = None);
            assert_eq!(saved.unwrap(), r#"{"total":1.0}"#);
        }
    }

    #[test]
    fn an_alias_is_not_kept_beside_its_field() {
        let saved = changed(r#"{"total":1.0,"remark":null}"#, |order| {
            order.note = Some("a".to_owned())
        });
        assert_eq!(saved.unwrap(), r#"{"note":"a","total":1.0}"#);
    }

    #[test]
    fn a_state_that_could_not_be_read_again_is_refused() {
        let error = changed(r#"{"total":1.0}"#, |order| order.total = f64::NAN).unwrap_err();
        assert!(error.contains("no later message could read it"), "{error}");
        let error = changed(r#"{"total":1.0}"#, |order| {
            order.note = Some("a".repeat(MAX_BYTES))
        })
        .unwrap_err();
        assert!(error.contains("is the limit"), "{error}");
    }

    #[test]
    fn an_error_has_no_value_of_the_state() {
        let error = changed(r#"{"total":"hunter2"}"#, |_| {}).unwrap_err();
        assert!(!error.contains("hunter2"), "{error}");
    }
}
