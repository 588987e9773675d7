//! Translates filters for a stream with a `subject_transform`, which stores messages under other subjects than the
//! published ones.

use outbox_core::subject::{covers, overlaps};

use serde_json::Value;

use crate::api::JsonSettings;

/// Returns the filter that matches the messages published to `filter`, in a stream with these settings.
///
/// # Errors
///
/// No such filter can be derived from the transform. The text says why.
pub(crate) fn stored_filter(settings: &JsonSettings, filter: &str) -> Result<String, String> {
    let Some(transform) = settings.get("subject_transform") else {
        return Ok(filter.to_owned());
    };
    let text = |field: &str| {
        let text = transform.get(field).and_then(Value::as_str);
        text.filter(|text| !text.is_empty()).unwrap_or(">")
    };
    let source = text("src");
    let destination = text("dest");
    if !overlaps(source, filter) {
        return Ok(filter.to_owned());
    }
    let refused = || {
        format!(
            "it stores `{source}` as `{destination}` (`subject_transform`), and the subjects that `{filter}` has \
             there cannot be derived from that"
        )
    };
    if !covers(source, filter) {
        return Err(refused());
    }
    apply_transform(source, destination, filter).ok_or_else(refused)
}

/// Maps `filter` from the pattern `source` to the pattern `destination`. Returns `None` for an unsupported pattern.
fn apply_transform(source: &str, destination: &str, filter: &str) -> Option<String> {
    let tokens: Vec<&str> = filter.split('.').collect();
    let mut wildcards = Vec::new();
    let mut rest = None;
    for (index, token) in source.split('.').enumerate() {
        match token {
            "*" => wildcards.push(*tokens.get(index)?),
            ">" => rest = tokens.get(index..),
            _ => {}
        }
    }
    let wildcard = |number: &str| {
        let number: usize = number.trim().parse().ok()?;
        wildcards.get(number.checked_sub(1)?).copied()
    };
    let mut stored = Vec::new();
    for token in destination.split('.') {
        if token == ">" {
            stored.extend(rest?);
        } else if let Some(number) = token.strip_prefix('$') {
            stored.push(wildcard(number)?);
        } else if let Some(function) = token.strip_prefix("{{") {
            let (name, arguments) = function.strip_suffix("}}")?.split_once('(')?;
            match name.trim().to_ascii_lowercase().as_str() {
                "wildcard" => stored.push(wildcard(arguments.trim().strip_suffix(')')?)?),
                // Each of these functions yields exactly one token, whose value depends on the message.
                "partition" | "random" | "left" | "right" => stored.push("*"),
                _ => return None,
            }
        } else {
            stored.push(token);
        }
    }
    Some(stored.join("."))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::stored_filter;

    fn stored(source: &str, destination: &str, filter: &str) -> Result<String, String> {
        let settings = json!({ "subject_transform": { "src": source, "dest": destination } });
        stored_filter(settings.as_object().unwrap(), filter)
    }

    #[test]
    fn finds_the_subjects_that_are_stored() {
        for (source, destination, filter, expected) in [
            ("shop.>", "stored.shop.>", "shop.a.b", "stored.shop.a.b"),
            ("", "stored.>", "shop.a", "stored.shop.a"),
            ("shop.*.*", "shop.$2.$1", "shop.a.*", "shop.*.a"),
            (
                "shop.*",
                "shop.{{partition(8,1)}}.{{wildcard(1)}}",
                "shop.a",
                "shop.*.a",
            ),
            ("mall.>", "stored.>", "shop.a", "shop.a"),
            ("shop.a", "shop.z", "shop.a", "shop.z"),
        ] {
            assert_eq!(stored(source, destination, filter).as_deref(), Ok(expected));
        }
        for (source, destination, filter) in [
            ("shop.*", "shop.{{splitfromleft(1,2)}}", "shop.a"),
            ("shop.a", "shop.z", "shop.*"),
        ] {
            let why = stored(source, destination, filter).unwrap_err();
            assert!(why.contains(destination) && why.contains(filter), "{why}");
        }
    }
}
