//! This module formats counts and durations for the sentences that operators read in logs and reports. It also makes
//! text from other programs, such as a server's error, safe to print on one line.

use std::time::Duration;

/// Returns the count with its noun, such as "1 event" or "2 events".
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {}", inflected(count, noun))
}

/// Returns the form of the noun that follows `count`, such as "event" or "events".
#[must_use]
pub fn inflected(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{noun}{plural}")
}

/// Returns the duration, rounded down, such as "12 s", "3 min", "2 h 59 min" or "5 days".
#[must_use]
pub fn rough(duration: Duration) -> String {
    let with_rest = |first: String, rest: u64, unit: &str| match rest {
        0 => first,
        rest => format!("{first} {rest} {unit}"),
    };
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => {
            with_rest(format!("{} h", seconds / 3600), seconds % 3600 / 60, "min")
        }
        seconds => with_rest(
            format!("{} days", seconds / 86_400),
            seconds % 86_400 / 3600,
            "h",
        ),
    }
}

/// Returns the first `limit` characters of `text` on one line. Control characters and bidirectional marks are escaped,
/// so that text from another program cannot fake a log line, or change the direction in which a line is displayed.
#[must_use]
pub fn one_line(text: &str, limit: usize) -> String {
    let mut out = String::with_capacity(text.len().min(limit));
    for (count, character) in text.chars().enumerate() {
        if count >= limit {
            out.push('…');
            break;
        }
        match character {
            '\n' => out.push_str("\\n"),
            c if c.is_control() || changes_layout(c) => {
                out.extend(c.escape_unicode());
            }
            c => out.push(c),
        }
    }
    out
}

/// Returns whether the character changes the direction of the text, or separates lines or paragraphs.
const fn changes_layout(character: char) -> bool {
    matches!(
        character,
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2028}' | '\u{2029}' | '\u{2066}'..='\u{2069}'
    )
}
