//! Splits a JSON Schema into alternatives. Each has at most one type and one value, and no choice.

use serde_json::{Map, Value, json};

/// Nested choices multiply. A schema with more alternatives, or with a longer chain of references, is not understood.
const MOST: usize = 2_000;
const DEPTH: usize = 16;

/// Stands for two keywords that could not be merged. No comparison knows it.
const CONFLICT: &str = "allOf";

/// Keywords that allow and forbid nothing.
const ANNOTATIONS: [&str; 12] = [
    "$comment",
    "$defs",
    "$id",
    "$schema",
    "default",
    "definitions",
    "deprecated",
    "description",
    "examples",
    "readOnly",
    "title",
    "writeOnly",
];

pub(super) type Alternative = Map<String, Value>;

/// `root` is the target of references. `None` if the schema is not understood.
pub(super) fn of(schema: &Value, root: &Value) -> Option<Vec<Alternative>> {
    split(schema, root, 0)
}

fn split(schema: &Value, root: &Value, depth: usize) -> Option<Vec<Alternative>> {
    let mut own = match schema {
        Value::Bool(is_allowed) => return Some(Vec::from_iter(is_allowed.then(Map::new))),
        Value::Object(own) if depth < DEPTH => own.clone(),
        _ => return None,
    };
    own.retain(|name, _| !ANNOTATIONS.contains(&name.as_str()) && !name.starts_with("x-"));
    let split = |schema: &Value| split(schema, root, depth + 1);
    // A value must match one alternative of each choice.
    let mut choices = Vec::new();
    if let Some(reference) = own.remove("$ref") {
        choices.push(split(
            root.pointer(reference.as_str()?.strip_prefix('#')?)?,
        )?);
    }
    if let Some(parts) = own.remove("allOf") {
        for part in parts.as_array()? {
            choices.push(split(part)?);
        }
    }
    for name in ["oneOf", "anyOf"] {
        if let Some(variants) = own.remove(name) {
            let variants: Option<Vec<_>> = variants.as_array()?.iter().map(split).collect();
            choices.push(variants?.concat());
        }
    }
    let single = |name: &str, value: &Value| Map::from_iter([(name.to_owned(), value.clone())]);
    let constant = |value: &Value| {
        merged(
            &single("const", value),
            &single("type", &json!(type_of(value))),
        )
    };
    if let Some(values) = own.remove("enum") {
        choices.push(values.as_array()?.iter().filter_map(constant).collect());
    }
    if let Some(value) = own.remove("const") {
        choices.push(Vec::from_iter(constant(&value)));
    }
    if let Some(Value::Array(types)) = own.get("type").cloned() {
        own.remove("type");
        choices.push(types.iter().map(|it| single("type", it)).collect());
    }
    choices.into_iter().try_fold(vec![own], |all, choice| {
        let pairs = all.iter().flat_map(|first| {
            choice
                .iter()
                .filter_map(move |second| merged(first, second))
        });
        (all.len() * choice.len() <= MOST).then(|| pairs.collect())
    })
}

/// The values that match both. `None` if there are none, because the types or the constants differ.
fn merged(first: &Alternative, second: &Alternative) -> Option<Alternative> {
    let (mut whole, mut has_conflict) = (first.clone(), false);
    for (name, part) in second {
        match (
            name.as_str(),
            whole.entry(name).or_insert_with(|| part.clone()),
            part,
        ) {
            (_, known, _) if known == part => {}
            ("type", known, _)
                if [&*known, part]
                    .iter()
                    .all(|it| *it == "integer" || *it == "number") =>
            {
                *known = json!("integer")
            }
            ("type" | "const", ..) => return None,
            ("required", Value::Array(names), Value::Array(more)) => {
                names.extend(more.iter().cloned())
            }
            ("properties", Value::Object(fields), Value::Object(more)) => {
                for (field, schema) in more {
                    has_conflict |= fields.entry(field).or_insert_with(|| schema.clone()) != schema;
                }
            }
            _ => has_conflict = true,
        }
    }
    if has_conflict {
        whole.insert(CONFLICT.to_owned(), json!([]));
    }
    Some(whole)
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

/// The lowest and the highest value of an integer, from its bounds and from the formats of schemars. `None` is no bound.
///
/// The bounds of 128-bit integers are cut to the range of `i128`, and still differ from all others.
pub(super) fn range(schema: &Alternative) -> (Option<i128>, Option<i128>) {
    let number = |name: &str| schema.get(name)?.as_number()?.as_i128();
    if let Some(value) = number("const") {
        return (Some(value), Some(value));
    }
    let of_format = schema
        .get("format")
        .and_then(Value::as_str)
        .and_then(format_range);
    let (low, high) = of_format.unzip();
    (
        low.max(number("minimum")),
        high.into_iter().chain(number("maximum")).min(),
    )
}

pub(super) fn format_range(format: &str) -> Option<(i128, i128)> {
    let (is_signed, bits) = match format.strip_prefix("uint") {
        Some(bits) => (false, bits),
        None => (true, format.strip_prefix("int")?),
    };
    let bits = match bits {
        "" => 64,
        "8" | "16" | "32" | "64" | "128" => bits.parse::<u32>().ok()?,
        _ => return None,
    };
    Some(match (is_signed, bits) {
        (true, 128) => (i128::MIN, i128::MAX - 1),
        (false, 128) => (0, i128::MAX),
        (true, _) => (-(1 << (bits - 1)), (1 << (bits - 1)) - 1),
        (false, _) => (0, (1 << bits) - 1),
    })
}
