//! Converts messages and headers between the types of `outbox-core` and those of async-nats.

use std::{borrow::Cow, str::FromStr};

use async_nats::{HeaderMap, HeaderName, HeaderValue};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use outbox_core::{Headers, broker::WireMessage, wire::RAW_HEADERS};

use crate::{
    api::{RawStreamMessage, parse_headers},
    namespace::{self, Namespace},
};

/// The number of bytes that are kept of an unreadable header block.
const MAX_RAW_HEADER_BYTES: usize = 16 * 1024;
/// The header of a delete marker. With the setting `subject_delete_marker_ttl`, the server stores such a marker when it
/// removes the last message of a subject.
pub(crate) const MARKER: &str = "Nats-Marker-Reason";

/// Builds the message that the application gets. The namespace is removed from the subject and from the headers.
pub(crate) fn received(
    subject: &str,
    mut headers: Headers,
    payload: Bytes,
    namespace: &Namespace,
) -> WireMessage {
    if namespace.get().is_some() {
        let others = headers
            .into_iter()
            .filter(|(name, _)| name != namespace::HEADER);
        headers = others
            .map(|(name, value)| (name.into_owned(), value.into_owned()))
            .collect();
    }
    WireMessage {
        id: headers
            .get("Nats-Msg-Id")
            .and_then(|id| id.rsplit('/').next()?.parse().ok()),
        subject: namespace.plain(subject),
        headers,
        payload,
    }
}

/// Returns whether a delivery of this message would make async-nats end the connection.
pub(crate) fn is_unreadable(stored: &RawStreamMessage) -> bool {
    // The API responds in JSON, where the replacement character stands for bytes of the subject that are not UTF-8.
    stored.subject.contains(char::REPLACEMENT_CHARACTER)
        || parse_headers(&stored.raw_headers).is_none()
}

/// Builds the application's message from one that was read through the API. If the message is unreadable, its only
/// header is [`RAW_HEADERS`], with the original header block in base64.
pub(crate) fn from_stored(stored: RawStreamMessage, namespace: &Namespace) -> WireMessage {
    let headers = if is_unreadable(&stored) {
        let raw = stored
            .raw_headers
            .get(..MAX_RAW_HEADER_BYTES)
            .unwrap_or(&stored.raw_headers);
        Headers::from_iter([(RAW_HEADERS.to_owned(), STANDARD.encode(raw))])
    } else {
        stored.headers()
    };
    received(&stored.subject, headers, stored.payload, namespace)
}

/// Converts headers for sending.
///
/// async-nats panics on names and values that it cannot send, so this function checks them first.
///
/// # Errors
///
/// A header cannot be sent. The text has the header's name, and never its value.
pub(crate) fn to_nats(headers: Headers) -> Result<HeaderMap, String> {
    let mut map = HeaderMap::new();
    let repeats = may_repeat(&headers);
    for (name, value) in headers {
        let value = checked_value(&name, value)?;
        let name = checked_name(name)?;
        // `insert` is cheaper than `append`, but would replace an earlier value of the name.
        if repeats {
            map.append(name, value);
        } else {
            map.insert(name, value);
        }
    }
    Ok(map)
}

/// Returns whether a header name may occur twice. With many headers it returns `true` without a check, because
/// comparing all pairs would be slow.
fn may_repeat(headers: &Headers) -> bool {
    const MAX_COMPARED: usize = 32;
    headers.len() > MAX_COMPARED
        || headers
            .iter()
            .enumerate()
            .any(|(index, (name, _))| headers.iter().take(index).any(|(other, _)| other == name))
}

/// Adds one header to `map`, or returns the reason why the header cannot be sent.
pub(crate) fn append(
    map: &mut HeaderMap,
    name: Cow<'static, str>,
    value: Cow<'static, str>,
) -> Result<(), String> {
    let value = checked_value(&name, value)?;
    map.append(checked_name(name)?, value);
    Ok(())
}

fn checked_name(name: Cow<'static, str>) -> Result<HeaderName, String> {
    if name.is_empty() {
        return Err(header_error(&name, "its name is empty"));
    }
    let allowed = |byte: u8| byte.is_ascii_graphic() && byte != b':';
    match name {
        // `from_static` saves a copy, but does not validate the name. So the `if` of this arm validates it.
        Cow::Borrowed(known) if known.bytes().all(allowed) => Ok(HeaderName::from_static(known)),
        other => HeaderName::from_str(&other)
            .map_err(|_| header_error(&other, "its name is not allowed")),
    }
}

fn checked_value(name: &str, value: Cow<'static, str>) -> Result<HeaderValue, String> {
    HeaderValue::try_from(value.into_owned())
        .map_err(|_| header_error(name, "its value has a line break"))
}

fn header_error(name: &str, why: &str) -> String {
    let shown: String = name.chars().take(80).collect();
    format!("header {shown:?} cannot be sent: {why}")
}

/// Converts received headers. They are sorted by name, because async-nats does not keep their order.
pub(crate) fn from_nats(map: &HeaderMap) -> Headers {
    let mut sorted: Vec<(&str, &[HeaderValue])> = map
        .iter()
        .map(|(name, values)| (name.as_ref(), values.as_slice()))
        .collect();
    sorted.sort_unstable_by_key(|(name, _)| *name);
    let mut headers = Headers::with_capacity(sorted.len());
    for (name, values) in sorted {
        for value in values {
            headers.append(name.to_owned(), value.as_str().to_owned());
        }
    }
    headers
}

/// Returns whether a header belongs to NATS or to outbox, and not to the application's message.
pub(crate) fn is_reserved(name: &str) -> bool {
    ["nats-", "outbox-"].iter().any(|prefix| {
        name.get(..prefix.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_of_a_name_is_sent() {
        for others in [0, 40] {
            let mut headers = Headers::new();
            for (name, value) in [("a", "1"), ("b", "2"), ("a", "3")] {
                headers.append(name, value);
            }
            for number in 0..others {
                headers.append(format!("x-{number}"), "y");
            }
            let map = to_nats(headers).unwrap();
            let values =
                |name: &str| -> Vec<_> { map.get_all(name).map(HeaderValue::as_str).collect() };
            assert_eq!((values("a"), values("b")), (vec!["1", "3"], vec!["2"]));
            assert_eq!(map.len(), 2 + others);
        }
    }
}
