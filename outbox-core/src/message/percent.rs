//! Percent-encodes and decodes the values of `ce-` headers.
//!
//! The [NATS binding](https://github.com/cloudevents/spec/blob/main/cloudevents/bindings/nats-protocol-binding.md) of
//! CloudEvents encodes the blank, `"`, `%` and everything outside printable ASCII.

use std::borrow::Cow;

use crate::error::DecodeError;

/// Percent-encodes the value of a `ce-` header.
pub(crate) fn encode(value: &str) -> Cow<'_, str> {
    if value.chars().all(is_plain) {
        return Cow::Borrowed(value);
    }
    let mut out = String::with_capacity(value.len() + 16);
    for byte in value.bytes() {
        if is_plain(byte.into()) {
            out.push(byte.into());
        } else {
            push_escaped(&mut out, &[byte]);
        }
    }
    Cow::Owned(out)
}

/// Returns whether the value of a `ce-` header has this character unchanged.
pub(crate) const fn is_plain(char: char) -> bool {
    char.is_ascii_graphic() && char != '"' && char != '%'
}

pub(crate) fn push_escaped(out: &mut String, bytes: &[u8]) {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    for byte in bytes {
        out.push('%');
        out.push(char::from(HEX[usize::from(byte >> 4)]));
        out.push(char::from(HEX[usize::from(byte & 15)]));
    }
}

/// Decodes the value of a `ce-` header: removes surrounding quotes, and then percent-decodes the value once.
pub(crate) fn decode(name: &str, value: &str) -> Result<String, DecodeError> {
    let value = value
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
        .unwrap_or(value);
    if !value.contains('%') {
        return Ok(value.to_owned());
    }
    let bytes = value.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        match bytes.get(at..).and_then(parse_escape) {
            Some(decoded) => {
                out.push(decoded);
                at += 3;
            }
            None => {
                out.push(byte);
                at += 1;
            }
        }
    }
    String::from_utf8(out)
        .map_err(|_| DecodeError::headers(format!("the message's `{name}` is not UTF-8")))
}

/// Decodes the value of an attribute. A value that is not UTF-8, such as a binary key of Kafka, stays percent-encoded.
pub(crate) fn decode_or_keep(value: &str) -> String {
    decode("", value).unwrap_or_else(|_| value.to_owned())
}

/// Returns the byte that an escape at the start of `bytes` stands for. An escape is `%` with two hexadecimal digits.
fn parse_escape(bytes: &[u8]) -> Option<u8> {
    let &[b'%', high, low, ..] = bytes else {
        return None;
    };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn only_two_hexadecimal_digits_are_an_escape() {
        let value = decode("ce-source", "%41%+5%-1%4%zz%c3%A4%").unwrap();
        assert_eq!(value, "A%+5%-1%4%zzä%");
    }
}
