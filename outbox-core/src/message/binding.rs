//! Converts headers for the CloudEvents bindings of other brokers.
//!
//! A [`WireMessage`] has the headers of the [NATS binding](crate::message::wire). The bindings for
//! [Kafka](https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/bindings/kafka-protocol-binding.md) and
//! [AMQP](https://github.com/cloudevents/spec/blob/main/cloudevents/bindings/amqp-protocol-binding.md) have other prefixes,
//! do not percent-encode values, and name the media type `content-type`.

use std::borrow::Cow;

use super::{
    headers::{self, ATTRIBUTE_PREFIXES, Headers},
    media_type::JSON,
    percent,
    row::SUBJECT_FILTER,
    wire::{self, DATA_CONTENT_TYPE},
};
use crate::message::wire_message::WireMessage;

/// The name under which [`export`] returns the media type, and [`import`] expects it.
pub const CONTENT_TYPE: &str = wire::CONTENT_TYPE;

/// The header in which Debezium sends the outbox's whole column `headers`. Debezium is a change-data-capture tool that
/// can publish the outbox instead of the relay, but it cannot split that column into separate headers.
const HEADERS_COLUMN: &str = "outbox-headers";

/// Returns the headers of a message, with `prefix` before each CloudEvents attribute, such as `ce_`. The publisher's headers
/// are unchanged, except that the attribute `datacontenttype` replaces a `content-type`.
pub fn export<'a>(
    message: &'a WireMessage,
    prefix: &'a str,
) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> {
    let has_media_type = message.headers.get(DATA_CONTENT_TYPE).is_some();
    let is_kept = move |name: &str| !has_media_type || !name.eq_ignore_ascii_case(CONTENT_TYPE);
    let headers = message
        .headers
        .iter()
        .filter(move |(name, _)| is_kept(name));
    headers.map(move |(name, value)| match name.strip_prefix("ce-") {
        Some(_) if name == DATA_CONTENT_TYPE => (CONTENT_TYPE.into(), decoded(value)),
        Some(attribute) => (format!("{prefix}{attribute}").into(), decoded(value)),
        None => (name.into(), value.into()),
    })
}

/// Returns the ordering key of a message as the publisher gave it, or `None` if the message has no key.
#[must_use]
pub fn ordering_key(message: &WireMessage) -> Option<Cow<'_, str>> {
    message
        .headers
        .get(crate::message::wire_message::ORDERING_KEY)
        .map(decoded)
}

/// Percent-decodes the value of an attribute. A value that is not UTF-8 stays encoded.
fn decoded(value: &str) -> Cow<'_, str> {
    if !value.contains(['%', '"']) {
        return value.into();
    }
    percent::decode("", value).map_or(value.into(), Cow::Owned)
}

/// Converts the headers of a message from another broker into the headers of a `WireMessage`. A CloudEvents attribute
/// is recognised by the prefix of any binding, in upper or lower case, and gets the prefix `ce-`.
///
/// The result can be stored as lines of text. Characters that would break a line, and bytes that are not UTF-8, are
/// percent-encoded.
///
/// The header `outbox-headers`, in which Debezium sends the outbox's column `headers`, is replaced by the headers that it
/// contains.
pub fn import<N: AsRef<[u8]>, V: AsRef<[u8]>>(
    headers: impl IntoIterator<Item = (N, V)>,
) -> Headers {
    let mut imported = Headers::with_capacity(12);
    let mut column = None;
    for (name, value) in headers {
        match name.as_ref() {
            name if name == HEADERS_COLUMN.as_bytes() => column = Some(value),
            name => import_one(&mut imported, name, value.as_ref()),
        }
    }
    match column {
        Some(column) => with_column(imported, &String::from_utf8_lossy(column.as_ref())),
        None => imported,
    }
}

fn import_one(imported: &mut Headers, name: &[u8], value: &[u8]) {
    let attribute = ATTRIBUTE_PREFIXES.iter().find_map(|prefix| {
        let (start, rest) = name.split_at_checked(prefix.len())?;
        start
            .eq_ignore_ascii_case(prefix.as_bytes())
            .then_some(rest)
    });
    let as_name = |name| escape(name, |char| char.is_ascii_graphic() && char != ':');
    match attribute {
        // Kafka Streams keeps the headers of its input, and Kafka's readers take the last value (`Headers.lastHeader`).
        Some(attribute) => {
            let name = format!("ce-{}", as_name(attribute).to_ascii_lowercase());
            imported.remove(&name);
            imported.append(name, escape(value, percent::is_plain));
        }
        None if name.eq_ignore_ascii_case(CONTENT_TYPE.as_bytes()) => {
            imported.remove(CONTENT_TYPE);
            imported.append(as_name(name), escape(value, |char| !char.is_control()));
        }
        None if name.is_empty() => {}
        None => imported.append(as_name(name), escape(value, |char| !char.is_control())),
    }
}

/// Adds the headers from the outbox's column `headers` to `others`, as the relay would have sent them.
fn with_column(others: Headers, column: &str) -> Headers {
    let mut row = WireMessage::default();
    if headers::find_line(column, DATA_CONTENT_TYPE).is_none() {
        row.headers.append(DATA_CONTENT_TYPE, JSON);
    }
    for (name, value) in headers::parse_lines(column).flatten() {
        if name != SUBJECT_FILTER {
            row.headers.append(name.to_owned(), value.to_owned());
        }
    }
    // Debezium sends the service's name as `ce-source`. But `BusBuilder::source` can set another source, which the
    // column has. So a `ce-source` in the column replaces Debezium's.
    let mut imported = others;
    for (name, value) in export(&row, "ce_") {
        import_one(&mut imported, name.as_bytes(), value.as_bytes());
    }
    imported
}

/// Percent-encodes the characters for which `is_plain` returns `false`, and the bytes that are not UTF-8.
fn escape(bytes: &[u8], is_plain: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if is_plain(char) {
                text.push(char);
            } else {
                percent::push_escaped(&mut text, char.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        percent::push_escaped(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(headers: &Headers) -> Vec<(&str, &str)> {
        headers.iter().collect()
    }

    #[test]
    fn attributes_keep_their_values_in_each_binding() {
        let key = "a \"b\" 100%41 🦀";
        let mut message = WireMessage::default();
        message
            .headers
            .append("ce-partitionkey", percent::encode(key));
        message.headers.append("tenant", "%41 ä");
        assert_eq!(ordering_key(&message).unwrap(), key);
        for prefix in ["ce_", "cloudEvents_", "cloudEvents:", "CE_"] {
            let exported: Vec<_> = export(&message, prefix).collect();
            assert_eq!(
                exported[0],
                (format!("{prefix}partitionkey").into(), key.into())
            );
            let bytes = exported
                .iter()
                .map(|(name, value)| (name.as_bytes(), value.as_bytes()));
            assert_eq!(pairs(&import(bytes)), pairs(&message.headers));
        }
    }

    #[test]
    fn a_header_cannot_add_a_line() {
        let headers: [(&[u8], &[u8]); 3] =
            [(b"a", b"1\nce-id: 2"), (b"b: c\n", b"\xff\0"), (b"", b"x")];
        assert_eq!(
            pairs(&import(headers)),
            [("a", "1%0Ace-id: 2"), ("b%3A%20c%0A", "%FF%00")]
        );
    }
}
