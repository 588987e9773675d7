//! Describes the type of each field of a JSON event, by the values that its decoder accepts there.
//!
//! An example alone does not show the type: `7` can be a `u8`, a `u64` or an `Option<u64>`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{IntegrationEvent, codec::Codec};

/// The number of items of a list that are described. Later items are ignored.
const ITEMS: usize = 16;
/// Sample keys for maps. The keys that a map accepts reveal its key type, such as `String`, `i32` or `u8`.
const KEYS: [&str; 6] = ["?", "-1", "1", "256", "65536", "4294967296"];

/// The description of each field's type. The key is the field's [JSON pointer](https://www.rfc-editor.org/rfc/rfc6901)
/// in the example payload.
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

type PayloadDecoder<'a> = &'a dyn Fn(&Value) -> Result<(), String>;

/// Describes the part of `example` at `pointer`, and all parts below it.
fn visit(example: &Value, pointer: &str, decode: PayloadDecoder<'_>, types: &mut FieldTypes) {
    let Some(value) = example.pointer(pointer) else {
        return;
    };
    let decode_with = |pointer: &str, probe: Value| {
        let mut changed = example.clone();
        if let Some(value) = changed.pointer_mut(pointer) {
            *value = probe;
        }
        decode(&changed)
    };
    let mut accepted: Vec<_> = probes(value)
        .into_iter()
        .filter(|probe| decode_with(pointer, probe.value.clone()).is_ok())
        .map(|probe| probe.name)
        .collect();
    let children: Vec<_> = match value {
        Value::Object(fields) => fields
            .keys()
            .map(|name| name.replace('~', "~0").replace('/', "~1"))
            .collect(),
        Value::Array(items) => (0..items.len().min(ITEMS))
            .map(|index| index.to_string())
            .collect(),
        _ => Vec::new(),
    };
    // A field is optional if its object can be decoded without the field.
    if let Some((parent, name)) = pointer.rsplit_once('/')
        && let Some(Value::Object(mut fields)) = example.pointer(parent).cloned()
        && fields
            .remove(&name.replace("~1", "/").replace("~0", "~"))
            .is_some()
        && decode_with(parent, fields.into()).is_ok()
    {
        accepted.push("absent".to_owned());
    }
    // The field is set to the string `?`. If the decoder refuses that, its error names the type that it expects.
    let error = decode_with(pointer, json!("?")).err();
    let expected = error.as_deref().map_or("any text", without_names);
    types.insert(
        pointer.to_owned(),
        format!("{expected}; accepts [{}]", accepted.join(", ")),
    );
    for child in children {
        visit(example, &format!("{pointer}/{child}"), decode, types);
    }
}

/// A value that is tried in place of a part of the example.
struct TypeProbe {
    /// The name under which the description lists the value, if the decoder accepts it.
    name: String,
    value: Value,
}

impl TypeProbe {
    fn new(name: impl Into<String>, value: Value) -> Self {
        Self {
            name: name.into(),
            value,
        }
    }
}

/// Returns the values to try in place of `value`.
fn probes(value: &Value) -> Vec<TypeProbe> {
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
    let constants = fixed.as_array().into_iter().flatten();
    let mut probes: Vec<_> = constants
        .map(|constant| TypeProbe::new(constant.to_string(), constant.clone()))
        .collect();
    match value {
        // One more item tells the kinds of arrays apart: a `Vec` accepts it, and a tuple or an array of a fixed size
        // does not.
        Value::Array(items) => {
            if let Some(last) = items.last() {
                let longer = items.iter().chain([last]).cloned().collect();
                probes.push(TypeProbe::new("more items", longer));
            }
        }
        Value::Object(fields) => {
            let with_field = |key: &str, value: Value| {
                let mut more = fields.clone();
                more.insert(key.to_owned(), value);
                Value::Object(more)
            };
            if let Some(first) = fields.values().next() {
                probes.extend(KEYS.map(|key| {
                    TypeProbe::new(format!("key {key}"), with_field(key, first.clone()))
                }));
            }
            probes.push(TypeProbe::new("any field", with_field("?", json!([[{}]]))));
        }
        _ => {}
    }
    probes
}

/// Returns the part of serde's error that describes the type, such as `u64` or the variants of an enum. The name of a
/// struct or an enum is cut off, because renaming a type does not change the payload.
fn without_names(error: &str) -> &str {
    let error = error.split(" at line ").next().unwrap_or(error);
    let expected = error
        .split_once(", expected ")
        .map_or(error, |(_, expected)| expected);
    let end = ["struct ", "enum ", "variant "]
        .into_iter()
        .find_map(|word| Some(expected.find(word)? + word.len() - 1));
    &expected[..end.unwrap_or(expected.len())]
}

/// Describes the first field whose type differs between `old` and `new`.
pub(super) fn change(old: &FieldTypes, new: &FieldTypes) -> Option<String> {
    old.iter().find_map(|(pointer, old)| {
        let new = new.get(pointer).filter(|new| *new != old)?;
        Some(format!(
            "the type of the payload's part `{pointer}` was ({old}), and is ({new})"
        ))
    })
}
