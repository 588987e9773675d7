//! Checks subjects, and matches them against filters.

use crate::error::{PublishError, PublishErrorKind};

/// The longest subject in bytes. nats-server closes the connection of a client whose protocol line
/// exceeds `max_control_line` (4 KiB by default). This limit leaves room for prefixes.
pub const MAX_LEN: usize = 1024;

/// Checks a subject that a message is to be published on.
///
/// # Errors
///
/// [`PublishErrorKind::Subject`], naming the rule: dot-separated tokens of printable ASCII, none
/// empty, without blanks and the wildcards `*` and `>`, not beginning with `$` or `_INBOX`, at
/// most [`MAX_LEN`] bytes.
pub fn validate(subject: &str) -> Result<(), PublishError> {
    let refuse = |why: &str| {
        let shown: String = subject.chars().take(80).collect();
        Err(PublishError::new(
            PublishErrorKind::Subject,
            format!("subject {shown:?} is not allowed: {why}"),
        ))
    };
    if subject.len() > MAX_LEN {
        return refuse("it is longer than 1024 bytes");
    }
    if subject.starts_with('$') || subject.starts_with("_INBOX") {
        return refuse("subjects that begin with `$` or `_INBOX` belong to NATS");
    }
    for token in subject.split('.') {
        if token.is_empty() {
            return refuse("it has an empty token");
        }
        if !token
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'*' && byte != b'>')
        {
            return refuse("its tokens must be printable ASCII without blanks, `*` and `>`");
        }
    }
    Ok(())
}

/// The longest value of a field in a subject, in bytes.
const MAX_FIELD: usize = 255;

/// Replaces each `*` of `filter` with the value of the next field. The code of `#[derive(IntegrationEvent)]` calls this
/// function with the name and the value of each field in the event's subject.
///
/// # Errors
///
/// [`PublishErrorKind::Subject`]: a value cannot be a token. The error names the field, and not the value.
#[doc(hidden)]
pub fn with_fields(filter: &str, fields: &[(&str, String)]) -> Result<String, PublishError> {
    let mut length = filter.len().saturating_sub(fields.len());
    for (name, value) in fields {
        length += value.len();
        let why = if value.is_empty() {
            "is empty"
        } else if value.contains('.') {
            "has a dot"
        } else if value.contains(['*', '>']) {
            "has a wildcard (`*` or `>`)"
        } else if value.contains(char::is_whitespace) {
            "has a blank"
        } else if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            "has a character outside printable ASCII"
        } else if value.len() > MAX_FIELD {
            "is longer than 255 bytes"
        } else if length > MAX_LEN {
            "makes the subject longer than 1024 bytes"
        } else {
            continue;
        };
        return Err(PublishError::new(
            PublishErrorKind::Subject,
            format!(
                "the value of field `{name}` cannot be a token of subject `{filter}`: it {why}; check or encode the value \
                 before you publish"
            ),
        ));
    }
    let mut values = fields.iter().map(|(_, value)| value.as_str());
    let tokens = filter.split('.').map(|token| match token {
        "*" => values.next().unwrap_or(token),
        _ => token,
    });
    Ok(tokens.collect::<Vec<_>>().join("."))
}

/// Returns whether `subject` is matched by `filter`, which may hold the wildcards `*` (one token) and a
/// trailing `>` (one token or more).
#[must_use]
pub fn matches(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for part in filter.split('.') {
        if part == ">" {
            return tokens.next().is_some();
        }
        match tokens.next() {
            Some(token) if part == "*" || part == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}

/// Returns whether every subject that `narrow` matches is matched by `wide`.
#[must_use]
pub fn covers(wide: &str, narrow: &str) -> bool {
    let mut narrow = narrow.split('.');
    for part in wide.split('.') {
        match (part, narrow.next()) {
            (">", Some(_)) => return true,
            (_, None | Some(">")) => return false,
            ("*", Some(_)) => {}
            (part, Some(token)) if part == token => {}
            _ => return false,
        }
    }
    narrow.next().is_none()
}

/// Returns whether a subject exists that both filters match.
#[must_use]
pub fn overlaps(one: &str, other: &str) -> bool {
    let mut one = one.split('.');
    let mut other = other.split('.');
    loop {
        match (one.next(), other.next()) {
            (None, None) | (Some(">"), Some(_)) | (Some(_), Some(">")) => return true,
            (Some(one), Some(other)) if one == other || one == "*" || other == "*" => {}
            _ => return false,
        }
    }
}

/// Returns the filters in sorted order. A filter is left out if another filter matches all its subjects.
#[must_use]
pub fn union<'a>(filters: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut filters: Vec<&str> = filters.into_iter().collect();
    filters.sort_unstable();
    filters.dedup();
    let is_covered = |filter: &str| {
        filters
            .iter()
            .any(|other| *other != filter && covers(other, filter))
    };
    let widest = filters.iter().filter(|filter| !is_covered(filter));
    widest.map(|filter| (*filter).to_owned()).collect()
}

/// Returns the filter of the subjects that two overlapping filters both match.
#[must_use]
pub fn intersection(one: &str, other: &str) -> String {
    let mut one = one.split('.');
    let mut other = other.split('.');
    let mut tokens = Vec::new();
    while let Some(pair) = one.next().zip(other.next()) {
        match pair {
            (">", token) => tokens.extend([token].into_iter().chain(&mut other)),
            (token, ">") => tokens.extend([token].into_iter().chain(&mut one)),
            ("*", token) | (token, _) => tokens.push(token),
        }
    }
    tokens.join(".")
}

/// Returns whether `filter` consists of valid tokens, the wildcard `*`, and a last `>`.
#[must_use]
pub fn is_filter(filter: &str) -> bool {
    let start = filter.strip_suffix(".>").unwrap_or(filter);
    // `validate` refuses a subject that begins with `$`. A filter may begin with `$`, so each token is checked behind a prefix.
    let is_token = |token| token == "*" || validate(&format!("a.{token}")).is_ok();
    filter == ">" || filter.len() <= MAX_LEN && start.split('.').all(is_token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_what_nats_would_misread() {
        let long = "a".repeat(MAX_LEN + 1);
        for subject in [
            "", ".", "a..b", ".a", "a.", "a b", "a.*", "a.>", "a\n", "a\u{a0}b", "ä", "$JS.API",
            "_INBOX.x", &long,
        ] {
            assert_eq!(
                validate(subject).unwrap_err().kind(),
                PublishErrorKind::Subject,
                "{subject:?}"
            );
        }
        assert!(validate("shop.orders.placed-v1_x").is_ok());
    }

    #[test]
    fn matches_as_nats_does() {
        assert!(matches("a.*.c", "a.b.c"));
        assert!(matches("a.>", "a.b.c"));
        assert!(!matches("a.>", "a"));
        assert!(!matches("a.b", "a.b.c"));
        assert!(!matches("a.b.c", "a.b"));
    }

    #[test]
    fn a_wide_filter_covers_a_narrow_one() {
        for (wide, narrow) in [
            ("a.>", "a.b"),
            ("a.*", "a.b"),
            ("a.>", "a.*.c"),
            ("a.>", "a.>"),
            (">", "a"),
            ("a", "a"),
        ] {
            assert!(covers(wide, narrow), "{wide} {narrow}");
        }
        for (wide, narrow) in [
            ("a.*", "a.>"),
            ("a.b", "a.*"),
            ("a.>", "a"),
            ("a", "a.b"),
            ("a.b", "a"),
        ] {
            assert!(!covers(wide, narrow), "{wide} {narrow}");
        }
    }

    #[test]
    fn filters_overlap_if_a_subject_matches_both() {
        for (one, other) in [
            ("a.*", "a.b"),
            ("a.>", "*.b"),
            ("*.b", "a.*"),
            (">", "a"),
            ("a", "a"),
        ] {
            assert!(
                overlaps(one, other) && overlaps(other, one),
                "{one} {other}"
            );
        }
        for (one, other) in [
            ("a.b", "a.c"),
            ("a.>", "a"),
            ("a.*", "a.b.c"),
            ("b.>", "a.>"),
        ] {
            assert!(
                !overlaps(one, other) && !overlaps(other, one),
                "{one} {other}"
            );
        }
    }

    #[test]
    fn a_union_has_no_overlaps() {
        assert_eq!(union(["b", "a.x", "a.>", "b"]), ["a.>", "b"]);
    }
}
