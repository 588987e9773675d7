//! Decodes the messages that `STREAM.MSG.GET` returns.
//!
//! In a normal delivery, async-nats ends its connection if it cannot parse a message's headers. This API sends the
//! header block in base64, so it can return such a message safely.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use outbox_core::{Headers, broker::StreamPosition};
use serde::Deserialize;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::ApiError;

/// A message that was read from a stream through the API.
#[derive(Debug, Clone)]
pub(crate) struct RawStreamMessage {
    pub(crate) subject: String,
    pub(crate) sequence: u64,
    /// The header block, byte for byte.
    pub(crate) raw_headers: Vec<u8>,
    pub(crate) payload: Bytes,
    pub(crate) stored_at: OffsetDateTime,
}

/// A message in the JSON form of the API.
#[derive(Deserialize)]
pub(super) struct Base64Message {
    subject: String,
    seq: u64,
    #[serde(default)]
    hdrs: Option<String>,
    #[serde(default)]
    data: Option<String>,
    time: String,
}

impl Base64Message {
    pub(super) fn decode(self) -> Result<RawStreamMessage, ApiError> {
        let bytes = |text: Option<String>| {
            STANDARD
                .decode(text.unwrap_or_default())
                .map_err(|error| ApiError::Unreadable(error.to_string()))
        };
        Ok(RawStreamMessage {
            subject: self.subject,
            sequence: self.seq,
            raw_headers: bytes(self.hdrs)?,
            payload: bytes(self.data)?.into(),
            stored_at: OffsetDateTime::parse(&self.time, &Rfc3339)
                .map_err(|error| ApiError::Unreadable(error.to_string()))?,
        })
    }
}

impl RawStreamMessage {
    /// Returns the headers sorted by name, like the headers of a delivery. The result is empty if the header block
    /// cannot be parsed, which never happens with messages that outbox has published.
    pub(crate) fn headers(&self) -> Headers {
        let headers = parse_headers(&self.raw_headers).unwrap_or_default();
        let mut sorted: Vec<_> = headers.iter().collect();
        sorted.sort_by_key(|(name, _)| *name);
        sorted
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }
}

/// Returns a message's position in its stream. The time is truncated to microseconds, so that it does not change when
/// the database stores it.
pub(crate) fn origin(stream: String, sequence: u64, stored_at: OffsetDateTime) -> StreamPosition {
    let truncated = stored_at.replace_microsecond(stored_at.microsecond());
    StreamPosition::new(stream, sequence, truncated.unwrap_or(stored_at).into())
}

/// Parses a header block by the rules of async-nats. Returns `None` for an invalid block. If a delivery had such a
/// block, async-nats would end its connection.
pub(crate) fn parse_headers(block: &[u8]) -> Option<Headers> {
    let mut headers = Headers::new();
    if block.is_empty() {
        return Some(headers);
    }
    let mut lines = std::str::from_utf8(block).ok()?.lines().peekable();
    let status_line = lines.next()?.strip_prefix("NATS/1.0")?.trim();
    let status = status_line
        .split_once(' ')
        .map_or(status_line, |(code, _)| code.trim());
    if !status.is_empty() && status.parse::<async_nats::StatusCode>().is_err() {
        return None;
    }
    while let Some(line) = lines.next() {
        if line.is_empty() {
            continue;
        }
        let (name, value) = line.split_once(':')?;
        if name.contains(|c: char| !c.is_ascii_graphic()) {
            return None;
        }
        let mut value = value.trim_start().to_owned();
        while let Some(more) = lines.next_if(|line| line.starts_with(char::is_whitespace)) {
            value.push_str(more);
        }
        value.truncate(value.trim_end().len());
        headers.append(name.to_owned(), value.replace('\r', " "));
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::parse_headers;

    #[test]
    fn tells_what_would_end_a_connection() {
        for block in [
            &b"NATS/1.0\r\na: \xff\r\n\r\n"[..],
            b"NATS/1.0\r\nno colon\r\n\r\n",
            b"NATS/1.0\r\na b: c\r\n\r\n",
            b"NATS/1.0abc\r\na: b\r\n\r\n",
            b"HTTP/1.1\r\n\r\n",
        ] {
            assert!(
                parse_headers(block).is_none(),
                "{:?}",
                String::from_utf8_lossy(block)
            );
        }
        let headers = parse_headers(b"NATS/1.0\r\na: b\r\nc:  d \r\na: e\rf\r\n\r\n").unwrap();
        let headers: Vec<_> = headers.iter().collect();
        assert_eq!(headers, [("a", "b"), ("c", "d"), ("a", "e f")]);
        assert!(parse_headers(b"").unwrap().is_empty());
        assert!(parse_headers(b"NATS/1.0 503\r\n\r\n").is_some());
    }
}
