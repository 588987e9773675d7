//! Checks that each value that the publisher's JSON Schema allows is also allowed by the consumer's schema.
//!
//! In this module, `sent` is a part of the publisher's schema, and `wanted` is the matching part of the consumer's
//! schema. `path` names that part in the report. Each check returns one sentence per incompatibility.
//!
//! An unknown keyword in the publisher's schema can only forbid values, so the comparison ignores it. An unknown
//! keyword in the consumer's schema may forbid a value that is sent, so the comparison reports "cannot tell".

use std::{fmt::Display, ops::RangeInclusive};

use serde_json::{Map, Value, json};

use super::{
    alternatives::{self, Alternative},
    samples::{self, REFUSED},
};

/// The deepest nesting of schemas that is compared.
const MAX_DEPTH: usize = 64;
/// The most pairs of schemas that are compared for one event. This limit bounds the time for a huge schema.
const MAX_STEPS: usize = 200_000;

/// The keywords that the comparison understands.
const KNOWN_KEYWORDS: [&str; 15] = [
    "type",
    "const",
    "format",
    "minimum",
    "maximum",
    "minLength",
    "maxLength",
    "items",
    "minItems",
    "maxItems",
    "uniqueItems",
    "properties",
    "required",
    "additionalProperties",
    "patternProperties",
];

/// The schema `true`, which allows every value.
static ANY: &Value = &Value::Bool(true);

/// Returns the sentence for a check that cannot prove whether an event is readable.
pub(super) fn cannot_tell(why: impl Display) -> String {
    format!("cannot tell: {why}")
}

/// Returns a sentence for each value that the publisher can send and the consumer may refuse.
pub(super) fn compare(event: &str, sent: &Value, wanted: &Value) -> Vec<String> {
    let mut comparison = Comparison {
        sent_root: sent,
        wanted_root: wanted,
        in_progress: Vec::new(),
        steps: 0,
    };
    let mut found = comparison.schemas(&format!("`{event}`"), sent, wanted);
    found.extend(refused_samples(event, sent, wanted));
    found
}

/// Returns a sentence if the consumer's Rust type cannot decode a sample value that the consumer's schema allows. That
/// schema is then too wide, so comparing the schemas proves nothing. A sample does not count if the publisher's type
/// refuses it with the same error, because the publisher then cannot send it either.
fn refused_samples(event: &str, sent: &Value, wanted: &Value) -> Option<String> {
    let is_refused_by_publisher = |entry: &Value| {
        samples::is_about_one_value(entry)
            && sent[REFUSED]
                .as_array()
                .is_some_and(|refused| refused.contains(entry))
    };
    let entry = wanted[REFUSED]
        .as_array()?
        .iter()
        .find(|entry| !is_refused_by_publisher(entry))?;
    Some(cannot_tell(format!(
        "the consumer's type of `{event}` accepts less than its schema says. For example, it refuses {}: {}",
        entry["sample"], entry["error"]
    )))
}

/// The state of the recursive walk through the two schemas of one event.
struct Comparison<'a> {
    /// The publisher's whole schema, in which the publisher's references are resolved.
    sent_root: &'a Value,
    /// The consumer's whole schema, in which the consumer's references are resolved.
    wanted_root: &'a Value,
    /// The pairs of schemas whose comparison has begun and not ended, the outermost first.
    in_progress: Vec<SchemaPair>,
    /// The number of pairs that have been visited.
    steps: usize,
}

struct SchemaPair {
    sent: Value,
    wanted: Value,
}

impl Comparison<'_> {
    /// Compares two schemas. Each alternative of `sent` must fit one alternative of `wanted`.
    fn schemas(&mut self, path: &str, sent: &Value, wanted: &Value) -> Vec<String> {
        // A recursive type reaches the same pair again. The outer call reports the findings for that pair.
        if self
            .in_progress
            .iter()
            .any(|pair| pair.sent == *sent && pair.wanted == *wanted)
        {
            return Vec::new();
        }
        self.steps += 1;
        let is_within_limits = self.in_progress.len() < MAX_DEPTH && self.steps < MAX_STEPS;
        if is_within_limits
            && let Some(possible) = alternatives::of(sent, self.sent_root)
            && let Some(accepted) = alternatives::of(wanted, self.wanted_root)
        {
            self.in_progress.push(SchemaPair {
                sent: sent.clone(),
                wanted: wanted.clone(),
            });
            let found = possible
                .iter()
                .flat_map(|sent| self.best_match(path, sent, &accepted))
                .collect();
            self.in_progress.pop();
            return found;
        }
        vec![cannot_tell(format!(
            "{path} has a schema that is invalid, too large, or refers to another file"
        ))]
    }

    /// Searches the consumer's alternatives `accepted` for one that allows all values of `sent`, and returns an empty
    /// list if there is one. Otherwise returns the differences from the alternative that describes the same variant of
    /// an enum, because these differences help the user most.
    fn best_match(
        &mut self,
        path: &str,
        sent: &Alternative,
        accepted: &[Alternative],
    ) -> Vec<String> {
        let mut nearest = None;
        for wanted in accepted {
            let found = self.alternatives(path, sent, wanted);
            if found.is_empty() {
                return found;
            }
            if accepted.len() == 1 || variant(sent) == variant(wanted) {
                nearest = Some(found);
            }
        }
        nearest.unwrap_or_else(|| {
            vec![format!(
                "{path} can be {}, which the consumer does not know",
                variant(sent)
            )]
        })
    }

    /// Compares two alternatives: first their types, then their constants, then the keywords of their type.
    fn alternatives(
        &mut self,
        path: &str,
        sent: &Alternative,
        wanted: &Alternative,
    ) -> Vec<String> {
        if wanted.is_empty() || (sent == wanted && sent.len() == 1) {
            return Vec::new();
        }
        let sent_type = text(sent, "type");
        if let Some(expected) = text(wanted, "type")
            && !is_subtype(sent_type, expected)
        {
            return vec![format!(
                "{path} can be `{}`, and the consumer expects `{expected}`",
                sent_type.unwrap_or("anything")
            )];
        }
        if let Some(constant) = wanted.get("const") {
            return Vec::from_iter(constants(path, sent, constant));
        }
        let mut found = match sent_type {
            Some("null") => return Vec::new(),
            Some("boolean") => Vec::new(),
            Some("integer" | "number") => numbers(path, sent, wanted),
            Some("string") => strings(path, sent, wanted),
            Some("array") => self.arrays(path, sent, wanted),
            Some("object") => self.objects(path, sent, wanted),
            _ => vec![cannot_tell(format!(
                "{path} has no known type in the publisher's schema"
            ))],
        };
        found.extend(unknown_keywords(path, sent, wanted));
        found
    }

    fn arrays(&mut self, path: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
        let sent_length = bounds(sent, "Items");
        let mut found = Vec::from_iter(lengths(
            path,
            "items",
            &sent_length,
            &bounds(wanted, "Items"),
        ));
        if is_set(wanted) && !is_set(sent) {
            found.push(format!(
                "{path} can have an item twice, and the consumer expects a set"
            ));
        }
        // The schema of a tuple lists one schema per index. One further index stands for all remaining items.
        let last_index = tuple_length(sent).max(tuple_length(wanted));
        let indexes = (0..=last_index).take_while(|index| (*index as u64) < *sent_length.end());
        for index in indexes {
            found.extend(self.schemas(
                &format!("an item of {path}"),
                item(sent, index),
                item(wanted, index),
            ));
        }
        found
    }

    fn objects(&mut self, path: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
        let sent = ObjectSchema::new(sent);
        let wanted = ObjectSchema::new(wanted);
        let mut found = missing_fields(path, &sent, &wanted);
        found.extend(self.named_fields(path, &sent, &wanted));
        found.extend(renamed_field(path, &sent, &wanted));
        found.extend(self.map_entries(path, &sent, &wanted));
        if sent.is_constant() {
            found.push(cannot_tell(format!("{path} is a constant object")));
        }
        found
    }

    /// Checks each field that the publisher's schema names.
    fn named_fields(
        &mut self,
        path: &str,
        sent: &ObjectSchema<'_>,
        wanted: &ObjectSchema<'_>,
    ) -> Vec<String> {
        let mut found = Vec::new();
        for (name, schema) in &sent.fields {
            let field = format!("{path}, field `{name}`,");
            match (wanted.fields.get(name), wanted.additional) {
                (Some(wanted), _) => found.extend(self.schemas(&field, schema, wanted)),
                _ if !wanted.patterns.is_empty() => found.push(format!(
                    "{field} may not be a key that the consumer accepts"
                )),
                (None, Some(Value::Bool(false))) => found.push(format!(
                    "{path} has the field `{name}`, which the consumer refuses"
                )),
                (None, Some(additional)) => found.extend(self.schemas(&field, schema, additional)),
                // The consumer ignores the field.
                (None, None) => {}
            }
        }
        found
    }

    /// Checks the entries whose keys the publisher's schema does not name, such as the entries of a map.
    fn map_entries(
        &mut self,
        path: &str,
        sent: &ObjectSchema<'_>,
        wanted: &ObjectSchema<'_>,
    ) -> Vec<String> {
        let mut found = Vec::new();
        let value_path = format!("a value of {path}");
        let additional = wanted.additional.unwrap_or(ANY);
        let with_pattern = sent
            .patterns
            .iter()
            .map(|(pattern, schema)| (Some(pattern), schema));
        let with_any_key = sent.additional_values().map(|schema| (None, schema));
        for (pattern, schema) in with_pattern.chain(with_any_key) {
            match pattern.and_then(|pattern| wanted.patterns.get(pattern)) {
                // The consumer has the same key pattern, so the schemas of the values are compared. That is enough only
                // if the consumer has no second pattern, which the same key could also match.
                Some(values) if wanted.patterns.len() == 1 => {
                    found.extend(self.schemas(&value_path, schema, values))
                }
                _ if *additional == false || !wanted.patterns.is_empty() => {
                    found.push(format!("{path} can have keys that the consumer refuses"));
                }
                _ => found.extend(self.schemas(&value_path, schema, additional)),
            }
            // A key of the publisher's map can equal the name of a consumer's field, so the value must fit that field.
            for (name, field) in wanted.fields_missing_in(sent) {
                found.extend(self.schemas(&format!("{path}, field `{name}`,"), schema, field));
            }
        }
        found
    }
}

/// The keywords of an alternative that describe the entries of an object.
struct ObjectSchema<'a> {
    keywords: &'a Alternative,
    /// The schemas of `properties`, by the name of the field.
    fields: Map<String, Value>,
    /// The schemas of `patternProperties`, by the pattern of the key.
    patterns: Map<String, Value>,
    /// The names of the fields that the object must have.
    required: &'a [Value],
    /// The schema of `additionalProperties`, which applies to keys that match no field and no pattern.
    additional: Option<&'a Value>,
}

impl<'a> ObjectSchema<'a> {
    fn new(keywords: &'a Alternative) -> Self {
        let required = keywords.get("required").and_then(Value::as_array);
        Self {
            keywords,
            fields: entries(keywords, "properties"),
            patterns: entries(keywords, "patternProperties"),
            required: required.map(Vec::as_slice).unwrap_or_default(),
            additional: keywords.get("additionalProperties"),
        }
    }

    fn is_constant(&self) -> bool {
        self.keywords.contains_key("const")
    }

    /// Returns the schema of the values that a publisher can send under other keys than its fields and patterns.
    /// Returns `None` if the publisher sends no other keys.
    fn additional_values(&self) -> Option<&'a Value> {
        // A struct sends only its fields, although schemars does not write `additionalProperties: false` for it.
        let names_its_keys = self.keywords.contains_key("properties")
            || !self.patterns.is_empty()
            || self.is_constant();
        match self.additional {
            Some(Value::Bool(false)) => None,
            Some(schema) => Some(schema),
            None if names_its_keys => None,
            None => Some(ANY),
        }
    }

    /// Returns the fields that this schema names and `other` does not name.
    fn fields_missing_in(
        &self,
        other: &ObjectSchema<'_>,
    ) -> impl Iterator<Item = (&String, &Value)> {
        self.fields
            .iter()
            .filter(|(name, _)| !other.fields.contains_key(*name))
    }
}

/// Returns a sentence for each field that the consumer requires and the publisher does not always send.
fn missing_fields(path: &str, sent: &ObjectSchema<'_>, wanted: &ObjectSchema<'_>) -> Vec<String> {
    wanted
        .required
        .iter()
        .filter(|name| !sent.required.contains(name))
        .map(|name| format!("{path} can lack the field {name}, which the consumer needs"))
        .collect()
}

/// Returns a sentence if the consumer ignores a field that is sent, and has an optional field that is never sent.
/// The field may have been renamed. Decoding would then succeed, and silently lose the value.
fn renamed_field(path: &str, sent: &ObjectSchema<'_>, wanted: &ObjectSchema<'_>) -> Option<String> {
    let ignores_unknown_fields = wanted.patterns.is_empty() && wanted.additional.is_none();
    if !ignores_unknown_fields {
        return None;
    }
    let (ignored, _) = sent.fields_missing_in(wanted).next()?;
    let (optional, _) = wanted
        .fields_missing_in(sent)
        .find(|(name, _)| !wanted.required.contains(&json!(name)))?;
    Some(cannot_tell(format!(
        "{path} has no field `{optional}`, which the consumer reads if it exists. The consumer ignores \
         `{ignored}`: was a field renamed?"
    )))
}

/// Returns whether each value of the JSON type `sent` also has the type `wanted`. `None` stands for any type.
fn is_subtype(sent: Option<&str>, wanted: &str) -> bool {
    sent == Some(wanted) || (sent == Some("integer") && wanted == "number")
}

/// Returns a sentence if the publisher can send another value than the consumer's constant `wanted`.
fn constants(path: &str, sent: &Alternative, wanted: &Value) -> Option<String> {
    match sent.get("const") {
        Some(value) if value == wanted => None,
        Some(value) => Some(format!(
            "{path} can be {value}, which the consumer does not know"
        )),
        None => Some(format!(
            "{path} can be any `{}`, and the consumer knows only some values",
            text(sent, "type").unwrap_or("value")
        )),
    }
}

/// Returns a sentence for each keyword of the consumer that the comparison does not understand.
fn unknown_keywords(path: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
    // An unknown keyword is harmless if the publisher's schema has it with an equal value, because the publisher then
    // obeys the same rule. There are two exceptions. `CONFLICT` only marks rules that could not be merged. And the
    // target of a `$ref` can differ between the two schemas.
    let is_obeyed = |keyword: &str, rule: &Value| {
        keyword != alternatives::CONFLICT
            && sent.get(keyword) == Some(rule)
            && !rule.to_string().contains("$ref")
    };
    wanted
        .iter()
        .filter(|(keyword, rule)| {
            !KNOWN_KEYWORDS.contains(&keyword.as_str()) && !is_obeyed(keyword, rule)
        })
        .map(|(keyword, _)| {
            cannot_tell(format!(
                "{path} has the keyword `{keyword}` in the consumer's schema"
            ))
        })
        .collect()
}

fn numbers(path: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
    if !are_numbers_comparable(sent, wanted) {
        return vec![cannot_tell(format!(
            "{path} has an unknown format or a decimal bound in the consumer's schema"
        ))];
    }
    let possible = alternatives::range(sent);
    let accepted = alternatives::range(wanted);
    let mut found = Vec::new();
    if let Some(lowest) = accepted.min
        && possible.min.is_none_or(|min| min < lowest)
    {
        found.push(format!(
            "{path} can be below {lowest}, which the consumer refuses"
        ));
    }
    if let Some(highest) = accepted.max
        && possible.max.is_none_or(|max| max > highest)
    {
        found.push(format!(
            "{path} can be above {highest}, which the consumer refuses"
        ));
    }
    let can_exceed_f32 = match text(sent, "format") {
        Some("float") => false,
        Some("uint128") => true,
        _ => text(sent, "type") == Some("number"),
    };
    if text(wanted, "format") == Some("float") && can_exceed_f32 {
        found.push(format!(
            "{path} can be too large for the consumer's 32-bit number"
        ));
    }
    found
}

/// Returns whether two schemas of numbers can be compared. The consumer's `minimum` and `maximum` must be integers, and
/// its `format` must be known. A decimal bound or an unknown format is accepted only if the publisher has an equal one.
fn are_numbers_comparable(sent: &Alternative, wanted: &Alternative) -> bool {
    let is_comparable_bound = |keyword| {
        wanted.get(keyword).is_none_or(|bound| {
            bound.is_i64() || bound.is_u64() || Some(bound) == sent.get(keyword)
        })
    };
    let is_comparable_format = |format| {
        ["float", "double"].contains(&format)
            || alternatives::format_range(format).is_some()
            || text(sent, "format") == Some(format)
    };
    is_comparable_bound("minimum")
        && is_comparable_bound("maximum")
        && text(wanted, "format").is_none_or(is_comparable_format)
}

fn strings(path: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
    let sent_length = match text(sent, "const") {
        Some(constant) => {
            let length = constant.chars().count() as u64;
            length..=length
        }
        None => bounds(sent, "Length"),
    };
    let mut found = Vec::from_iter(lengths(
        path,
        "characters",
        &sent_length,
        &bounds(wanted, "Length"),
    ));
    match (text(sent, "format"), text(wanted, "format")) {
        (_, None) | (Some("ipv4" | "ipv6"), Some("ip")) => {}
        (sent, Some(wanted)) if sent == Some(wanted) => {}
        (_, Some(wanted)) => found.push(format!(
            "{path} can be a text without the format `{wanted}`, which the consumer needs"
        )),
    }
    found
}

/// Returns a sentence if a string or an array can be shorter or longer than the consumer accepts.
fn lengths(
    path: &str,
    unit: &str,
    sent: &RangeInclusive<u64>,
    wanted: &RangeInclusive<u64>,
) -> Option<String> {
    if sent.start() < wanted.start() {
        Some(format!(
            "{path} can have fewer than {} {unit}, which the consumer refuses",
            wanted.start()
        ))
    } else if sent.end() > wanted.end() {
        Some(format!(
            "{path} can have more than {} {unit}, which the consumer refuses",
            wanted.end()
        ))
    } else {
        None
    }
}

/// Returns the lengths that the keywords `min{suffix}` and `max{suffix}` allow. `suffix` is `Items` or `Length`.
fn bounds(schema: &Alternative, suffix: &str) -> RangeInclusive<u64> {
    let bound = |prefix: &str| schema.get(&format!("{prefix}{suffix}"))?.as_u64();
    bound("min").unwrap_or(0)..=bound("max").unwrap_or(u64::MAX)
}

fn is_set(array: &Alternative) -> bool {
    array.get("uniqueItems") == Some(&Value::Bool(true))
}

/// Returns the number of positions for which `array` lists a schema. That number is 0 if the array is not a tuple.
fn tuple_length(array: &Alternative) -> usize {
    array
        .get("items")
        .and_then(Value::as_array)
        .map_or(0, Vec::len)
}

/// Returns the schema of the item at `index`.
fn item(array: &Alternative, index: usize) -> &Value {
    match array.get("items") {
        Some(Value::Array(items)) => items.get(index).unwrap_or(ANY),
        // If the schema has `prefixItems`, the keyword `items` does not apply to the first items. So the item is
        // assumed to have any value.
        _ if array.contains_key("prefixItems") => ANY,
        item => item.unwrap_or(ANY),
    }
}

fn text<'a>(schema: &'a Alternative, keyword: &str) -> Option<&'a str> {
    schema.get(keyword)?.as_str()
}

fn entries(schema: &Alternative, keyword: &str) -> Map<String, Value> {
    schema
        .get(keyword)
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default()
}

/// Names a variant of an enum for the report: by the value of its tag, by its only required field, or by its type.
fn variant(schema: &Alternative) -> String {
    let fields = entries(schema, "properties");
    if let Some(tag) = fields.values().find_map(|field| field.get("const")) {
        return tag.to_string();
    }
    let required = schema.get("required").and_then(Value::as_array);
    if let Some([only_field]) = required.map(Vec::as_slice) {
        return only_field.to_string();
    }
    format!("`{}`", text(schema, "type").unwrap_or("anything"))
}
