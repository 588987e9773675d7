//! Describes the type of each field of a JSON event, by the values that its decoder accepts there.
//!
//! An example alone does not show the type: `7` can be a `u8`, a `u64` or an `Option<u64>`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{IntegrationEvent, codec::Codec};

/// Later items of a list are not described.
const ITEMS: usize = 16;
/// Keys that tell the key types of maps apart.
const KEYS: [&str; 6] = ["?", "-1", "1", "256", "65536", "4294967296"];

/// A description for each [JSON pointer](https://www.rfc-editor.org/rfc/rfc6901) into the example.
pub(super) type FieldTypes = BTreeMap<String, String>;

pub(super) fn describe<E: IntegrationEvent>(example: &Value) -> FieldTypes {
    let decode = |payload: &Value| {
        let decoded = E::Codec::decode(payload.to_string().as_bytes());
        decoded.map(drop).map_err(|error| error.to_string())
    };
    let mut types = FieldTypes::new();
    visit(example, "", &decode, &mut types);
    types
}

type Decode<'a> = &'a dyn Fn(&Value) -> Result<(), String>;

fn visit(example: &Value, pointer: &str, decode: Decode<'_>, types: &mut FieldTypes) {
    let Some(value) = example.pointer(pointer) else {
        return;
    };
    let decode_with = |pointer: &str, probe: Value| {
        let mut changed = example.clone();
        changed
            .pointer_mut(pointer)
            .into_iter()
            .for_each(|value| *value = probe.clone());
        decode(&changed)
    };
    let is_accepted = |(_, probe): &(String, Value)| decode_with(pointer, probe.clone()).is_ok();
    let accepted = probes(value).into_iter().filter(is_accepted);
    let mut accepted: Vec<_> = accepted.map(|(name, _)| name).collect();
    let children: Vec<_> = match value {
        Value::Object(fields) => fields
            .keys()
            .map(|name| name.replace('~', "~0").replace('/', "~1"))
            .collect(),
        Value::Array(items) => (0..items.len().min(ITEMS))
            .map(|it| it.to_string())
            .collect(),
        _ => Vec::new(),
    };
    if let Some((parent, name)) = pointer.rsplit_once('/')
        && let Some(Value::Object(mut fields)) = example.pointer(parent).cloned()
        && fields
            .remove(&name.replace("~1", "/").replace("~0", "~"))
            .is_some()
        && decode_with(parent, fields.into()).is_ok()
    {
        accepted.push("absent".to_owned());
    }
    let expected = decode_with(pointer, json!("?")).err();
    let expected = expected.as_deref().map_or("any text", without_names);
    types.insert(
        pointer.to_owned(),
        format!("{expected}; accepts [{}]", accepted.join(", ")),
    );
    for child in children {
        visit(example, &format!("{pointer}/{child}"), decode, types);
    }
}

/// Values to try in place of `value`, each with its name.
fn probes(value: &Value) -> Vec<(String, Value)> {
    let fixed = json!([
        null,
        true,
        -1,
        0,
        256,
        65_536,
        4_294_967_296_u64,
        u64::MAX,
        0.5,
        "",
        "??",
        "::1",
        "1.2.3.4",
        [],
        {}
    ]);
    let fixed = fixed.as_array().into_iter().flatten();
    let mut probes: Vec<_> = fixed.map(|it| (it.to_string(), it.clone())).collect();
    match value {
        Value::Array(items) => {
            let longer = items.iter().chain(items.last()).cloned().collect();
            probes.extend(items.last().map(|_| ("more items".to_owned(), longer)));
        }
        Value::Object(fields) => {
            let first = fields.values().next();
            let keys = KEYS
                .into_iter()
                .filter_map(|key| Some((format!("key {key}"), key, first?.clone())));
            for (name, key, value) in keys.chain([("any field".to_owned(), "?", json!([[{}]]))]) {
                let mut more = fields.clone();
                more.insert(key.to_owned(), value);
                probes.push((name, more.into()));
            }
        }
        _ => {}
    }
    probes
}

/// The part of serde's error that describes the type, such as `u64` or the variants of an enum. A struct can be renamed freely.
fn without_names(error: &str) -> &str {
    let error = error.split(" at line ").next().unwrap_or(error);
    let expected = error.split_once(", expected ").map_or(error, |it| it.1);
    let end = ["struct ", "enum ", "variant "]
        .into_iter()
        .find_map(|word| Some(expected.find(word)? + word.len() - 1));
    &expected[..end.unwrap_or(expected.len())]
}

/// The first field whose type has changed.
pub(super) fn change(old: &FieldTypes, new: &FieldTypes) -> Option<String> {
    old.iter().find_map(|(pointer, old)| {
        let new = new.get(pointer).filter(|new| *new != old)?;
        Some(format!(
            "the type of the payload's part `{pointer}` was ({old}), and is ({new})"
        ))
    })
}
