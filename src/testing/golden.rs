//! Stores examples of an event's payload, and fails a test if a change of the event would break stored messages.

use std::{
    env, fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use outbox_core::{media_type, wire};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::field_types::{self, FieldTypes};
use crate::{IntegrationEvent, codec::Codec};

/// The folder of the examples, relative to the user's crate.
const FOLDER: &str = "tests/golden";
/// If this environment variable is set, a new or changed payload is written to the example files, and does not fail the
/// test.
const ACCEPT: &str = "OUTBOX_ACCEPT";
const NEW_VERSION: &str = "Add a new version of the event, and deploy its consumers first";

/// Compares an event with the examples in `tests/golden`, which has one file for each version of each event. Call it in
/// a test:
///
/// ```no_run
/// # use outbox::IntegrationEvent;
/// # #[derive(serde::Serialize, serde::Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// #[test]
/// fn stored_events_can_be_read() {
///     outbox::testing::golden(&OrderPlaced { order_id: 7 });
/// }
/// ```
///
/// The test fails if the type cannot read an example any more, if the event lacks a field that the example has, or if a
/// field has another type. Then add a new version of the event. The test also fails if there is no example yet, or if
/// the event has a new field. Then run `OUTBOX_ACCEPT=1 cargo test`, which adds the event to the examples. The older
/// examples stay, and the type must be able to read all of them.
///
/// A second file, `*.types.json`, records which values each field of the example accepts. It cannot describe what the
/// example does not contain. So give each `Option` a value and each list an item, and use [`golden_as`] for each
/// variant that has fields.
///
/// With another codec than JSON, an example is the payload in hexadecimal digits. The test then fails if the event's
/// bytes differ from the latest example, so give the event fixed values and no `HashMap`. It also fails if the type
/// drops a part of an example.
///
/// # Panics
///
/// If the event does not fit the examples.
#[track_caller]
pub fn golden<E: IntegrationEvent>(event: &E) {
    golden_as("", event);
}

/// Compares an event with one of several named examples, as [`golden`] does. Use one name for each variant of an enum,
/// for example. `name` becomes a part of the file's name.
///
/// # Panics
///
/// If the event does not fit the examples.
#[track_caller]
#[allow(clippy::panic, reason = "it fails a test")]
pub fn golden_as<E: IntegrationEvent>(name: &str, event: &E) {
    if let Err(problem) = compare(name, event) {
        panic!("{problem}");
    }
}

fn compare<E: IntegrationEvent>(example: &str, event: &E) -> Result<(), String> {
    // Cargo sets this variable for tests. Without the variable, the folder is relative to the current directory.
    let root = env::var_os("CARGO_MANIFEST_DIR").map_or_else(PathBuf::new, PathBuf::from);
    let folder = root.join(FOLDER);
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let dot = if example.is_empty() { "" } else { "." };
    let name = format!("{}{dot}{example}", E::TYPE).replace(|c| !allowed(c), "_");
    let new = to_example(event).map_err(|error| format!("{}: {error}", E::TYPE))?;
    read::<E>(E::VERSION, &new).map_err(|error| {
        format!("`{}` cannot read this event's own example: {error}. An integer in an example must fit into 64 bits", E::TYPE)
    })?;
    for version in 1..=E::VERSION {
        let ending = if is_json::<E>(version) {
            "json"
        } else {
            "hex.json"
        };
        let path = folder.join(format!("{name}.v{version}.{ending}"));
        let examples: Vec<Value> = load(&path)?.unwrap_or_default();
        for example in &examples {
            if let Err(error) = read::<E>(version, example) {
                return Err(format!(
                    "`{}` cannot read an example in {} any more, and consumers would give up each message that is stored like \
                     this: {error}. Keep the old fields and variants, or add a new version of the event with `upcast_from`",
                    E::TYPE,
                    path.display()
                ));
            }
        }
        if version == E::VERSION {
            let types = folder.join(format!("{name}.v{version}.types.json"));
            compare_latest::<E>(&path, examples, &types, &new)?;
        }
    }
    Ok(())
}

/// Compares the event with the latest example of its version, and with the recorded types.
fn compare_latest<E: IntegrationEvent>(
    path: &Path,
    mut examples: Vec<Value>,
    types_path: &Path,
    new: &Value,
) -> Result<(), String> {
    let difference = difference::<E>(examples.last(), new);
    let types = is_json::<E>(E::VERSION).then(|| field_types::describe::<E>(new));
    let old: Option<FieldTypes> = load(types_path)?;
    let change = old
.as_ref()
.zip(types.as_ref())
.and_then(|(old, new)| field_types::change(old, new))
.map(|change| {
            format!(
                "{change}. One of the two types cannot read all messages of the other. {NEW_VERSION}"
            )
});
    let problems: Vec<_> = difference.into_iter().chain(change).collect();
    let problem = if !problems.is_empty() {
        problems.join(". Also, ")
    } else if old.is_none() && types.is_some() {
        "the types of its fields are not recorded yet".to_owned()
    } else {
        return Ok(());
    };
    if env::var_os(ACCEPT).is_none() {
        return Err(format!(
            "{}: {problem}. To accept this: `{ACCEPT}=1 cargo test`",
            path.display()
        ));
    }
    // The older examples stay, because messages like them can still be stored somewhere.
    if examples.last() != Some(new) {
        examples.push(new.clone());
    }
    save(path, &examples.into())?;
    types.map_or(Ok(()), |types| save(types_path, &Value::from_iter(types)))
}

fn is_json<E: IntegrationEvent>(version: u16) -> bool {
    media_type::is_same(E::content_type(version), media_type::JSON)
}

fn to_example<E: IntegrationEvent>(event: &E) -> Result<Value, String> {
    let payload = E::Codec::encode(event).map_err(|error| error.to_string())?;
    if is_json::<E>(E::VERSION) {
        serde_json::from_slice(&payload).map_err(|error| error.to_string())
    } else {
        Ok(hex::encode(&payload).into())
    }
}

/// Checks that `E` can decode an example of this `version`.
fn read<E: IntegrationEvent>(version: u16, example: &Value) -> Result<(), String> {
    let payload = if is_json::<E>(version) {
        example.to_string().into_bytes()
    } else {
        let payload = example.as_str().and_then(|text| hex::decode(text).ok());
        payload.ok_or("the example does not consist of hexadecimal digits")?
    };
    if version < E::VERSION {
        let read = wire::decode_payload::<E>(version, &payload);
        return read.map(drop).map_err(|error| error.to_string());
    }
    // The codec is called directly, because its error says more than outbox's errors, which must not quote a payload.
    let event = E::Codec::decode(&payload).map_err(|error| error.to_string())?;
    // Protobuf skips a field that the type does not know, and reports no error. A shorter encoding reveals the skipped
    // field.
    let is_shorter = |again: Vec<u8>| again.len() < payload.len();
    if !is_json::<E>(version) && E::Codec::encode(&event).is_ok_and(is_shorter) {
        return Err("the type drops a part of the payload".to_owned());
    }
    Ok(())
}

/// Reads a JSON file. Returns `None` if the file does not exist.
fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, String> {
    let read = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| error.to_string()),
    };
    read.and_then(|text| serde_json::from_slice(&text).map_err(|error| error.to_string()))
        .map_err(|error| format!("{}: {error}", path.display()))
}

/// Describes how an event differs from the latest example, and what the difference means for consumers.
fn difference<E: IntegrationEvent>(latest: Option<&Value>, new: &Value) -> Option<String> {
    let Some(latest) = latest else {
        return Some("there is no example of this version yet".to_owned());
    };
    if !is_json::<E>(E::VERSION) {
        let text = "the payload differs from the latest example. Check that no field has another number or type";
        return (latest != new).then(|| text.to_owned());
    }
    if let Some(missing) = missing_part(latest, new, "the payload") {
        return Some(format!(
            "{missing}. Consumers with the old type of `{}` would give up each new message. {NEW_VERSION}",
            E::TYPE
        ));
    }
    // With its arguments swapped, `missing_part` finds a part that the new payload has and the latest example lacks.
    let added = missing_part(new, latest, "the payload")?.replace("is gone", "is new");
    Some(format!("{added}. Older consumers ignore it"))
}

fn save(path: &Path, value: &Value) -> Result<(), String> {
    path.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(path, format!("{value:#}\n")))
        .map_err(|error| format!("{}: {error}", path.display()))
}

/// Describes the first part that `old` has and `new` lacks, or that has another JSON type in `new`.
fn missing_part(old: &Value, new: &Value, path: &str) -> Option<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old.iter().find_map(|(name, value)| {
            let path = format!("{path}, field `{name}`");
            match new.get(name) {
                Some(new) => missing_part(value, new, &path),
                None => Some(format!("{path}, is gone")),
            }
        }),
        (Value::Array(old), Value::Array(new)) => {
            let mut both = old.iter().zip(new);
            both.find_map(|(old, new)| missing_part(old, new, &format!("{path}, items")))
        }
        // An optional field can be `null` in one of the examples, which says nothing about its type.
        (Value::Null, _) | (_, Value::Null) => None,
        _ if kind(old) == kind(new) => None,
        _ => Some(format!("{path}, was {} and is {}", kind(old), kind(new))),
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "empty",
        Value::Bool(_) => "a boolean",
        Value::Number(number) if number.is_f64() => "a decimal number",
        Value::Number(_) => "a whole number",
        Value::String(_) => "a text",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}
