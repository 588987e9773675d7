//! Whether a consumer can read what a service publishes.

use outbox_core::{media_type, subject};
use serde_json::{Map, Value, json};

use super::address;

/// The parts of a message that are compared.
struct Message<'a> {
    name: &'a str,
    address: &'a str,
    version: u64,
    content_type: &'a str,
    payload: &'a Value,
}

/// Compares the [documents](super::Contract::document) of two services. Returns a sentence for each reason why the consumer could not
/// read an event of the publisher. Events that only one of them knows are ignored.
#[must_use]
pub fn misfits(publisher: &Value, consumer: &Value) -> Vec<String> {
    let published = messages(publisher, "send");
    let mut misfits = Vec::new();
    for wanted in messages(consumer, "receive") {
        let name = wanted.name;
        for sent in published.iter().filter(|sent| sent.name == name) {
            let filter = |message: &Message<'_>| address::fill(message.address, "*");
            // A consumer can read the events of only one tenant.
            if !subject::overlaps(&filter(sent), &filter(&wanted)) {
                misfits.push(format!(
                    "`{name}` is published to `{}`, and the consumer reads `{}`",
                    sent.address, wanted.address
                ));
            }
            if sent.version > wanted.version {
                misfits.push(format!(
                    "`{name}` is published in version {}, and the consumer knows versions up to {}: deploy the consumer first",
                    sent.version, wanted.version
                ));
            }
            // The consumer converts older versions itself.
            if sent.version != wanted.version {
                continue;
            }
            if !media_type::is_same(sent.content_type, wanted.content_type) {
                misfits.push(format!(
                    "`{name}` is published as `{}`, and the consumer reads `{}`",
                    sent.content_type, wanted.content_type
                ));
            } else if *sent.payload != json!({}) {
                compare(
                    &format!("`{name}`"),
                    sent.payload,
                    wanted.payload,
                    &mut misfits,
                );
            }
        }
    }
    misfits.dedup();
    misfits
}

/// The messages of all operations with this action.
fn messages<'a>(document: &'a Value, action: &str) -> Vec<Message<'a>> {
    let mut found = Vec::new();
    let operations = document["operations"].as_object();
    for operation in operations.into_iter().flat_map(Map::values) {
        if operation["action"] != action {
            continue;
        }
        let channel = resolve(document, &operation["channel"]);
        for message in operation["messages"].as_array().into_iter().flatten() {
            let message = resolve(document, resolve(document, message));
            found.push(Message {
                name: message["name"].as_str().unwrap_or_default(),
                address: channel["address"].as_str().unwrap_or_default(),
                version: message["x-event-version"].as_u64().unwrap_or(1),
                content_type: message["contentType"].as_str().unwrap_or(media_type::JSON),
                payload: &message["payload"],
            });
        }
    }
    found
}

/// Follows a reference within the document.
fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    let target = value["$ref"]
        .as_str()
        .and_then(|path| path.strip_prefix('#'));
    target
        .and_then(|path| document.pointer(path))
        .unwrap_or(value)
}

/// Looks for values that the publisher can send and the consumer does not accept.
fn compare(place: &str, sent: &Value, wanted: &Value, misfits: &mut Vec<String>) {
    let accepted = alternatives(wanted);
    for sent in alternatives(sent) {
        let mut nearest = None;
        for wanted in &accepted {
            let mut found = Vec::new();
            compare_one(place, &sent, wanted, &mut found);
            if found.is_empty() {
                nearest = Some(found);
                break;
            }
            if accepted.len() == 1 || variant(&sent) == variant(wanted) {
                nearest = Some(found);
            }
        }
        match nearest {
            Some(found) => misfits.extend(found),
            None => misfits.push(format!(
                "{place} can be {}, which the consumer does not know",
                variant(&sent)
            )),
        }
    }
}

/// The variants of an enum, each of several listed values, and each of several types. One alternative if there is no choice.
fn alternatives(schema: &Value) -> Vec<Value> {
    for name in ["oneOf", "anyOf"] {
        if let Some(several) = schema[name].as_array() {
            let mut common = schema.clone();
            if let Some(common) = common.as_object_mut() {
                common.remove(name);
            }
            let merged = several.iter().map(|variant| merged(&common, variant));
            return merged.flat_map(|variant| alternatives(&variant)).collect();
        }
    }
    if let Some(values) = schema["enum"].as_array() {
        let one = |value: &Value| json!({ "const": value, "type": type_of(value) });
        return values.iter().map(one).collect();
    }
    if let Some(kinds) = schema["type"].as_array() {
        let one = |kind: &Value| merged(schema, &json!({ "type": kind }));
        return kinds.iter().map(one).collect();
    }
    vec![schema.clone()]
}

/// A schema with the fields of another one.
fn merged(common: &Value, variant: &Value) -> Value {
    let mut whole = common.clone();
    for (name, part) in variant.as_object().into_iter().flatten() {
        match (&mut whole[name.as_str()], part) {
            (Value::Object(fields), Value::Object(more)) => fields.extend(more.clone()),
            (Value::Array(names), Value::Array(more)) if name == "required" => {
                names.extend(more.iter().cloned());
            }
            (whole, part) => *whole = part.clone(),
        }
    }
    whole
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn compare_one(place: &str, sent: &Value, wanted: &Value, misfits: &mut Vec<String>) {
    let wanted_types = types(wanted);
    let accepts = |kind: &&str| {
        wanted_types.contains(kind) || (**kind == *"integer" && wanted_types.contains(&"number"))
    };
    if let Some(kind) = types(sent).iter().find(|kind| !accepts(kind))
        && !wanted_types.is_empty()
    {
        let expected = wanted_types.join("` or `");
        misfits.push(format!(
            "{place} can be `{kind}`, and the consumer expects `{expected}`"
        ));
        return;
    }
    match (value(sent), value(wanted)) {
        (_, None) => {}
        (Some(sent), Some(wanted)) if sent == wanted => {}
        (Some(sent), _) => {
            misfits.push(format!(
                "{place} can be {sent}, which the consumer does not know"
            ));
        }
        (None, _) => misfits.push(format!(
            "{place} can be any `{}`, and the consumer knows only some values",
            types(sent).join("` or `")
        )),
    }
    let required = |schema: &Value, name: &Value| {
        let names = schema["required"].as_array();
        names.is_some_and(|names| names.contains(name))
    };
    for name in wanted["required"].as_array().into_iter().flatten() {
        if !required(sent, name) {
            misfits.push(format!(
                "{place} can lack the field {name}, which the consumer needs"
            ));
        }
    }
    for (name, sent) in sent["properties"].as_object().into_iter().flatten() {
        match wanted["properties"].get(name) {
            Some(wanted) => compare(&format!("{place}, field `{name}`,"), sent, wanted, misfits),
            None if wanted["additionalProperties"] == false => {
                misfits.push(format!(
                    "{place} has the field `{name}`, which the consumer refuses"
                ));
            }
            None => {}
        }
    }
    for (part, name) in [
        ("additionalProperties", "a value of"),
        ("items", "an item of"),
    ] {
        let place = format!("{name} {place}");
        match (&sent[part], &wanted[part]) {
            (sent @ Value::Object(_), wanted @ Value::Object(_)) => {
                compare(&place, sent, wanted, misfits);
            }
            (Value::Array(sent), Value::Array(wanted)) => {
                for (sent, wanted) in sent.iter().zip(wanted) {
                    compare(&place, sent, wanted, misfits);
                }
            }
            _ => {}
        }
    }
}

fn types(schema: &Value) -> Vec<&str> {
    match &schema["type"] {
        Value::String(kind) => vec![kind],
        Value::Array(kinds) => kinds.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

/// The only value, if there is only one.
fn value(schema: &Value) -> Option<&Value> {
    schema
        .get("const")
        .or_else(|| match schema["enum"].as_array()?.as_slice() {
            [value] => Some(value),
            _ => None,
        })
}

/// What tells an enum's variant from the others: the value of its tag, or the name of its only field.
fn variant(schema: &Value) -> String {
    let fields = schema["properties"].as_object();
    let tags = fields.into_iter().flat_map(Map::values);
    let mut tag = tags.filter_map(|field| value(field).map(Value::to_string));
    let only = schema["required"]
        .as_array()
        .filter(|names| names.len() == 1);
    let only = only.map(|names| names[0].to_string());
    let kind = || format!("`{}`", types(schema).join("` or `"));
    tag.next().or(only).unwrap_or_else(kind)
}
