//! Makes text from messages, errors and names safe for a terminal.

use std::fmt::Write as _;

/// Returns `true` if a terminal acts on the character, or if the character reorders or hides what a reader sees.
fn is_dangerous(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
        )
}

/// Escapes all dangerous characters, including line breaks, so that the text stays on one line.
pub(super) fn line(text: &str) -> String {
    escape(text, is_dangerous)
}

/// Escapes a payload, but keeps its line breaks and tabs. Bytes that are not UTF-8 are escaped, too.
pub(super) fn payload(bytes: &[u8]) -> String {
    let mut safe = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        safe += &escape(chunk.valid(), |c| {
            is_dangerous(c) && !matches!(c, '\n' | '\t')
        });
        for byte in chunk.invalid() {
            // Writing to a string cannot fail.
            let _ = write!(safe, "\\x{byte:02x}");
        }
    }
    safe
}

/// Escapes the dangerous characters of a JSON text without changing its value. `serde_json` escapes only the control
/// characters of ASCII.
pub(super) fn json(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    for c in json.chars() {
        if is_dangerous(c) {
            // All dangerous characters are below U+10000, so one escape with four digits suffices. JSON would need two
            // escapes for a higher character.
            let _ = write!(safe, "\\u{:04x}", u32::from(c));
        } else {
            safe.push(c);
        }
    }
    safe
}

fn escape(text: &str, is_escaped: impl Fn(char) -> bool) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            safe.extend(c.escape_default());
        } else {
            safe.push(c);
        }
    }
    safe
}
