//! Whether each value of one JSON Schema is a value of another one.
//!
//! An unknown keyword of the publisher can only forbid values, so it is ignored. An unknown keyword of the consumer ends in "cannot tell".

use std::fmt::Display;

use serde_json::{Map, Value, json};

use super::{
    alternatives::{self, Alternative},
    samples::{self, REFUSED},
};

/// The deepest nesting, and the most pairs of schemas, that are compared.
const DEPTH: usize = 64;
const STEPS: usize = 200_000;

/// The keywords that are compared.
const KNOWN: [&str; 15] = [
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

/// The schema of all values.
static ANY: &Value = &Value::Bool(true);

pub(super) fn cannot_tell(why: impl Display) -> String {
    format!("cannot tell: {why}")
}

/// Returns a sentence for each value that the publisher can send and the consumer may refuse.
pub(super) fn compare(event: &str, sent: &Value, wanted: &Value) -> Vec<String> {
    let mut comparison = Comparison {
        roots: (sent, wanted),
        open: Vec::new(),
        steps: 0,
    };
    let mut found = comparison.schemas(&format!("`{event}`"), sent, wanted);
    let is_shared = |entry: &Value| {
        let of_publisher = sent[REFUSED].as_array();
        samples::is_about_one_value(entry) && of_publisher.is_some_and(|it| it.contains(entry))
    };
    let mut refused = wanted[REFUSED].as_array().into_iter().flatten();
    if let Some(entry) = refused.find(|it| !is_shared(it)) {
        found.push(cannot_tell(format!(
            "the consumer's type of `{event}` accepts less than its schema says. For example, it refuses {}: {}",
            entry["sample"], entry["error"]
        )));
    }
    found
}

struct Comparison<'a> {
    roots: (&'a Value, &'a Value),
    /// The pairs that are being compared. A recursive type meets its pair again.
    open: Vec<(Value, Value)>,
    steps: usize,
}

impl Comparison<'_> {
    fn schemas(&mut self, place: &str, sent: &Value, wanted: &Value) -> Vec<String> {
        if self.open.iter().any(|(s, w)| s == sent && w == wanted) {
            return Vec::new();
        }
        self.steps += 1;
        let both = alternatives::of(sent, self.roots.0).zip(alternatives::of(wanted, self.roots.1));
        let Some((sent_ones, accepted)) =
            both.filter(|_| self.open.len() < DEPTH && self.steps < STEPS)
        else {
            return vec![cannot_tell(format!(
                "{place} has a schema that is invalid, too large, or refers to another file"
            ))];
        };
        self.open.push((sent.clone(), wanted.clone()));
        let found = sent_ones
            .iter()
            .flat_map(|sent| self.choose(place, sent, &accepted))
            .collect();
        self.open.pop();
        found
    }

    /// One of the accepted alternatives must take all values of `sent`. Otherwise the most similar one gives the reasons.
    fn choose(&mut self, place: &str, sent: &Alternative, accepted: &[Alternative]) -> Vec<String> {
        let mut nearest = None;
        for wanted in accepted {
            let found = self.alternatives(place, sent, wanted);
            if found.is_empty() {
                return found;
            }
            if accepted.len() == 1 || variant(sent) == variant(wanted) {
                nearest = Some(found);
            }
        }
        nearest.unwrap_or_else(|| {
            vec![format!(
                "{place} can be {}, which the consumer does not know",
                variant(sent)
            )]
        })
    }

    fn alternatives(
        &mut self,
        place: &str,
        sent: &Alternative,
        wanted: &Alternative,
    ) -> Vec<String> {
        let (kind, expected) = (text(sent, "type"), text(wanted, "type"));
        if wanted.is_empty() || (sent == wanted && sent.len() == 1) {
            return Vec::new();
        }
        if let Some(expected) =
            expected.filter(|it| kind != Some(it) && (kind, *it) != (Some("integer"), "number"))
        {
            return vec![format!(
                "{place} can be `{}`, and the consumer expects `{expected}`",
                kind.unwrap_or("anything")
            )];
        }
        let mut found = match (sent.get("const"), wanted.get("const")) {
            (Some(sent), Some(wanted)) if sent == wanted => return Vec::new(),
            (Some(sent), Some(_)) => {
                return vec![format!(
                    "{place} can be {sent}, which the consumer does not know"
                )];
            }
            (None, Some(_)) => {
                return vec![format!(
                    "{place} can be any `{}`, and the consumer knows only some values",
                    kind.unwrap_or("value")
                )];
            }
            (_, None) => match kind {
                Some("null") => return Vec::new(),
                Some("boolean") => Vec::new(),
                Some("integer" | "number") => numbers(place, sent, wanted),
                Some("string") => strings(place, sent, wanted),
                Some("array") => self.arrays(place, sent, wanted),
                Some("object") => self.objects(place, sent, wanted),
                _ => vec![cannot_tell(format!(
                    "{place} has no known type in the publisher's schema"
                ))],
            },
        };
        // The publisher keeps a rule that it has too, unless the rule refers to another part of its schema.
        let is_kept = |name: &str, rule: &Value| {
            name != "allOf" && sent.get(name) == Some(rule) && !rule.to_string().contains("$ref")
        };
        let unknown = wanted
            .iter()
            .filter(|(name, rule)| !KNOWN.contains(&name.as_str()) && !is_kept(name, rule));
        found.extend(unknown.map(|(name, _)| {
            cannot_tell(format!(
                "{place} has the keyword `{name}` in the consumer's schema"
            ))
        }));
        found
    }

    fn arrays(&mut self, place: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
        let mut found = Vec::from_iter(lengths(
            place,
            "items",
            bounds(sent, "Items"),
            bounds(wanted, "Items"),
        ));
        if wanted.get("uniqueItems") == Some(ANY) && sent.get("uniqueItems") != Some(ANY) {
            found.push(format!(
                "{place} can have an item twice, and the consumer expects a set"
            ));
        }
        fn item(schema: &Alternative, index: usize) -> &Value {
            match schema.get("items") {
                Some(Value::Array(items)) => items.get(index).unwrap_or(ANY),
                _ if schema.contains_key("prefixItems") => ANY,
                item => item.unwrap_or(ANY),
            }
        }
        let listed = |schema: &Alternative| {
            schema
                .get("items")
                .and_then(Value::as_array)
                .map_or(0, Vec::len)
        };
        // The last index stands for all items after those of a tuple.
        let indexes = (0..=listed(sent).max(listed(wanted)))
            .take_while(|it| (*it as u64) < bounds(sent, "Items").1);
        for index in indexes {
            found.extend(self.schemas(
                &format!("an item of {place}"),
                item(sent, index),
                item(wanted, index),
            ));
        }
        found
    }

    fn objects(&mut self, place: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
        let mut found = Vec::new();
        let required = |schema: &Alternative| {
            schema
                .get("required")
                .and_then(Value::as_array)
                .cloned()
                .unwrap_or_default()
        };
        for name in required(wanted)
            .iter()
            .filter(|it| !required(sent).contains(it))
        {
            found.push(format!(
                "{place} can lack the field {name}, which the consumer needs"
            ));
        }
        let (sent_fields, fields) = (entries(sent, "properties"), entries(wanted, "properties"));
        let (sent_patterns, patterns) = (
            entries(sent, "patternProperties"),
            entries(wanted, "patternProperties"),
        );
        let rest = wanted.get("additionalProperties").unwrap_or(ANY);
        // schemars does not say that a struct sends only its fields.
        let is_open = !sent.contains_key("properties")
            && sent_patterns.is_empty()
            && !sent.contains_key("const");
        let sent_rest = sent
            .get("additionalProperties")
            .or_else(|| is_open.then_some(ANY))
            .filter(|it| **it != false);
        let mut unread = Vec::new();
        for (name, schema) in &sent_fields {
            let field = format!("{place}, field `{name}`,");
            match fields.get(name) {
                Some(wanted) => found.extend(self.schemas(&field, schema, wanted)),
                None if !patterns.is_empty() => found.push(format!(
                    "{field} may not be a key that the consumer accepts"
                )),
                None if *rest == false => found.push(format!(
                    "{place} has the field `{name}`, which the consumer refuses"
                )),
                None if !wanted.contains_key("additionalProperties") => unread.push(name),
                None => found.extend(self.schemas(&field, schema, rest)),
            }
        }
        let unsent: Vec<_> = fields
            .iter()
            .filter(|(name, _)| !sent_fields.contains_key(*name))
            .collect();
        let optional = unsent
            .iter()
            .find(|(name, _)| !required(wanted).contains(&json!(name)));
        if let (Some((wanted, _)), Some(sent)) = (optional, unread.first()) {
            found.push(cannot_tell(format!(
                "{place} has no field `{wanted}`, which the consumer reads if it exists. The consumer ignores `{sent}`: was a field renamed?"
            )));
        }
        let value = format!("a value of {place}");
        let keyed = sent_patterns
            .iter()
            .map(|(pattern, schema)| (Some(pattern), schema));
        for (pattern, schema) in keyed.chain(sent_rest.map(|schema| (None, schema))) {
            match pattern
                .and_then(|it| patterns.get(it))
                .filter(|_| patterns.len() == 1)
            {
                Some(wanted) => found.extend(self.schemas(&value, schema, wanted)),
                None if *rest == false || !patterns.is_empty() => {
                    found.push(format!("{place} can have keys that the consumer refuses"))
                }
                None => found.extend(self.schemas(&value, schema, rest)),
            }
            // The key of a map can be the name of a field.
            for (name, wanted) in &unsent {
                found.extend(self.schemas(&format!("{place}, field `{name}`,"), schema, wanted));
            }
        }
        if sent.contains_key("const") {
            found.push(cannot_tell(format!("{place} is a constant object")));
        }
        found
    }
}

fn numbers(place: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
    let format = text(wanted, "format");
    let is_whole = |name| {
        wanted
            .get(name)
            .is_none_or(|it| it.is_i64() || it.is_u64() || Some(it) == sent.get(name))
    };
    let is_known = |format| {
        ["float", "double"].contains(&format) || alternatives::format_range(format).is_some()
    };
    if !is_whole("minimum")
        || !is_whole("maximum")
        || format.is_some_and(|it| !is_known(it) && format != text(sent, "format"))
    {
        return vec![cannot_tell(format!(
            "{place} has an unknown format or a decimal bound in the consumer's schema"
        ))];
    }
    let ((low, high), (lowest, highest)) = (alternatives::range(sent), alternatives::range(wanted));
    let mut found = Vec::new();
    if let Some(lowest) = lowest.filter(|lowest| low.is_none_or(|low| low < *lowest)) {
        found.push(format!(
            "{place} can be below {lowest}, which the consumer refuses"
        ));
    }
    if let Some(highest) = highest.filter(|highest| high.is_none_or(|high| high > *highest)) {
        found.push(format!(
            "{place} can be above {highest}, which the consumer refuses"
        ));
    }
    if format == Some("float")
        && text(sent, "type") == Some("number")
        && text(sent, "format") != format
    {
        found.push(format!(
            "{place} can be too large for the consumer's 32-bit number"
        ));
    }
    found
}

fn strings(place: &str, sent: &Alternative, wanted: &Alternative) -> Vec<String> {
    let exact = text(sent, "const").map(|it| it.chars().count() as u64);
    let length = exact.map_or_else(|| bounds(sent, "Length"), |it| (it, it));
    let mut found = Vec::from_iter(lengths(
        place,
        "characters",
        length,
        bounds(wanted, "Length"),
    ));
    match (text(sent, "format"), text(wanted, "format")) {
        (_, None) | (Some("ipv4" | "ipv6"), Some("ip")) => {}
        (sent, Some(wanted)) if sent == Some(wanted) => {}
        (_, Some(wanted)) => found.push(format!(
            "{place} can be a text without the format `{wanted}`, which the consumer needs"
        )),
    }
    found
}

fn lengths(
    place: &str,
    unit: &str,
    (low, high): (u64, u64),
    (lowest, highest): (u64, u64),
) -> Option<String> {
    match (low < lowest, high > highest) {
        (true, _) => Some(format!(
            "{place} can have fewer than {lowest} {unit}, which the consumer refuses"
        )),
        (_, true) => Some(format!(
            "{place} can have more than {highest} {unit}, which the consumer refuses"
        )),
        _ => None,
    }
}

/// The keywords `min{suffix}` and `max{suffix}`.
fn bounds(schema: &Alternative, suffix: &str) -> (u64, u64) {
    let bound = |prefix: &str| schema.get(&format!("{prefix}{suffix}"))?.as_u64();
    (bound("min").unwrap_or(0), bound("max").unwrap_or(u64::MAX))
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

/// Names a variant of an enum: by the value of its tag, by its only field, or by its type.
fn variant(schema: &Alternative) -> String {
    let tag = entries(schema, "properties")
        .into_iter()
        .find_map(|(_, it)| it.get("const").cloned());
    let only = schema
        .get("required")
        .and_then(Value::as_array)
        .filter(|names| names.len() == 1);
    let name = tag.or_else(|| only?.first().cloned());
    name.map_or_else(
        || format!("`{}`", text(schema, "type").unwrap_or("anything")),
        |it| it.to_string(),
    )
}
