//! Defines the headers of a message, the rules for their names and values, and their form in the outbox's column `headers`.

use std::{borrow::Cow, fmt, vec};

use crate::error::{PublishError, PublishErrorKind};

/// The most bytes of headers that an event may have. JetStream stores 64 KiB (`math.MaxUint16` in `processJetStreamMsg` of the
/// server's `stream.go`), and a dead letter adds some.
pub(crate) const MAX_BYTES: usize = 60 * 1024;

/// The prefixes of CloudEvents attributes in the bindings for NATS and HTTP, Kafka, and AMQP.
pub(super) const ATTRIBUTE_PREFIXES: [&str; 4] = ["ce-", "ce_", "cloudEvents_", "cloudEvents:"];
/// The prefixes of the headers that the NATS server and outbox itself read.
const OTHER_RESERVED_PREFIXES: [&str; 2] = ["Nats-", "outbox-"];
/// The start of each media type which says that a payload is a whole CloudEvent, with its attributes.
const STRUCTURED_MODE: &str = "application/cloudevents";

/// Headers of a message, in the order in which they were added.
///
/// Names are case-sensitive, as in NATS. A name can occur more than once. Then [`get`](Self::get) returns the first
/// value.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(Vec<(Cow<'static, str>, Cow<'static, str>)>);

impl Headers {
    /// Creates an empty list of headers.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Creates an empty list with room for `capacity` headers.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self(Vec::with_capacity(capacity))
    }

    /// The first value of `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value)
    }

    /// Returns the first value of `name`, which is compared without case.
    pub(crate) fn find(&self, name: &str) -> Option<&str> {
        let found = self
            .iter()
            .find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value)
    }

    /// Removes all values of `name`, which is compared without case.
    pub(crate) fn remove(&mut self, name: &str) {
        self.0
            .retain(|(other, _)| !other.eq_ignore_ascii_case(name));
    }

    /// Checks a user's header, and replaces all values of its name. `None` only removes them.
    #[doc(hidden)]
    pub fn set_checked(&mut self, name: &str, value: Option<&str>) -> Result<(), PublishError> {
        check(name, value.unwrap_or_default())?;
        self.remove(name);
        self.0
            .extend(value.map(|value| (name.to_owned().into(), value.to_owned().into())));
        Ok(())
    }

    /// Adds a header without checking it. Use this method for the headers of received messages.
    pub fn append(
        &mut self,
        name: impl Into<Cow<'static, str>>,
        value: impl Into<Cow<'static, str>>,
    ) {
        self.0.push((name.into(), value.into()));
    }

    /// Replaces all values of `name` with one value.
    pub(crate) fn replace(&mut self, name: &'static str, value: String) {
        self.0.retain(|(other, _)| other != name);
        self.append(name, value);
    }

    /// All names and values.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_ref(), value.as_ref()))
    }

    /// The number of headers.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no headers.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The size on the wire in bytes: names, values, and four bytes of punctuation per header.
    #[must_use]
    pub fn size(&self) -> usize {
        self.iter()
            .map(|(name, value)| name.len() + value.len() + 4)
            .sum()
    }
}

impl fmt::Debug for Headers {
    /// Shows the names only: values can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.iter().map(|(name, _)| name))
            .finish()
    }
}

impl FromIterator<(String, String)> for Headers {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(headers: I) -> Self {
        let headers = headers.into_iter();
        Self(
            headers
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        )
    }
}

impl IntoIterator for Headers {
    type Item = (Cow<'static, str>, Cow<'static, str>);
    type IntoIter = vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// Returns whether a header's name is not empty, and has only printable ASCII characters without blanks and colons.
pub(super) fn is_valid_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b':')
}

/// Checks a header that a user adds to an event.
///
/// # Errors
///
/// [`PublishErrorKind::Header`]: the name is empty, has a character outside printable ASCII or a
/// colon, or is reserved; or the value has a control character or begins or ends with a blank (the wire format would
/// not keep it). Each header that a consumer could read as a CloudEvents attribute is refused.
pub(crate) fn check(name: &str, value: &str) -> Result<(), PublishError> {
    let refuse = |why: String| Err(PublishError::new(PublishErrorKind::Header, why));
    if !is_valid_name(name) || name.len() > 128 {
        return refuse(format!(
            "header name {name:?} is not allowed: it must be 1 to 128 printable ASCII characters without blanks and `:`"
        ));
    }
    let mut reserved = ATTRIBUTE_PREFIXES.iter().chain(&OTHER_RESERVED_PREFIXES);
    if let Some(prefix) = reserved.find(|prefix| begins_with(name, prefix)) {
        return refuse(format!(
            "header name `{name}` is reserved: choose one that does not begin with `{prefix}`"
        ));
    }
    if name.eq_ignore_ascii_case("content-type") && begins_with(value, STRUCTURED_MODE) {
        return refuse(format!(
            "header `{name}` says that the payload is a whole CloudEvent, whose attributes would replace those of the \
             event: remove the header"
        ));
    }
    if value.chars().any(char::is_control) {
        return refuse(format!(
            "the value of header `{name}` has a control character or line break"
        ));
    }
    if value.trim() != value {
        return refuse(format!(
            "the value of header `{name}` begins or ends with a blank"
        ));
    }
    Ok(())
}

/// Returns whether `text` begins with `prefix`, in upper or lower case.
fn begins_with(text: &str, prefix: &str) -> bool {
    let start = text.get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Appends a header to the text of the column `headers`, which has one `name: value` per line.
pub(crate) fn push_line(lines: &mut String, name: &str, value: &str) {
    lines.push_str(name);
    lines.push_str(": ");
    lines.push_str(value);
    lines.push('\n');
}

/// Splits the column `headers` into names and values. For a line without a separator, the error is the line's number.
pub(crate) fn parse_lines(lines: &str) -> impl Iterator<Item = Result<(&str, &str), usize>> {
    lines
        .lines()
        .enumerate()
        .map(|(number, line)| line.split_once(": ").ok_or(number + 1))
}

/// Returns the first value of `name` in the column `headers`.
pub(crate) fn find_line<'a>(lines: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = lines.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_what_would_break_the_wire() {
        for (name, value) in [
            ("", "v"),
            ("a b", "v"),
            ("a:b", "v"),
            ("a\n", "v"),
            ("ä", "v"),
            ("Nats-Msg-Id", "v"),
            ("ce-id", "v"),
            ("CE-Id", "v"),
            ("ce_sagadeadline", "v"),
            ("cloudevents_inreplyto", "v"),
            ("Content-Type", "application/cloudevents+json"),
            ("a", "v\r\nb: c"),
            ("a", "\u{7f}"),
            ("a", " v"),
        ] {
            let error = check(name, value).unwrap_err();
            assert_eq!(
                error.kind(),
                PublishErrorKind::Header,
                "{name:?}: {value:?}"
            );
        }
        assert!(check("tenant", "acme 🦀").is_ok());
    }

    #[test]
    fn debug_shows_no_values() {
        let mut headers = Headers::new();
        headers.append("authorization", "hunter2");
        assert_eq!(format!("{headers:?}"), r#"["authorization"]"#);
    }
}
