//! Numbers, times, ids and sentences.

use std::time::{Duration, SystemTime};

use maud::{Markup, html};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use uuid::Uuid;

use crate::admin::Backlog;

/// A number with commas.
pub(super) fn number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A count that can be unknown, or can have stopped at the limit of counting.
pub(super) fn capped(value: Option<u64>) -> String {
    match value {
        None => "?".to_owned(),
        Some(value @ Backlog::COUNT_LIMIT..) => number(value) + "+",
        Some(value) => number(value),
    }
}

/// Such as "1 dead letter" or "2,000 dead letters".
pub(super) fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", number(count))
}

/// The script rounds in the same way.
pub(super) fn rough(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..90 => format!("{seconds} s"),
        seconds @ ..5400 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

pub(super) fn rfc3339(at: SystemTime) -> String {
    let at = OffsetDateTime::from(at);
    let millis = at.replace_millisecond(at.millisecond()).unwrap_or(at);
    millis.format(&Rfc3339).unwrap_or_default()
}

/// The time of day as `03:12:20.412`, cut to `length` characters.
pub(super) fn time_of_day(at: SystemTime, length: usize) -> String {
    let (hour, minute, second, milli) = OffsetDateTime::from(at).to_hms_milli();
    let mut text = format!("{hour:02}:{minute:02}:{second:02}.{milli:03}");
    text.truncate(length);
    text
}

/// A past time, with the exact time on hover.
pub(super) fn ago(at: SystemTime) -> Markup {
    let exact = rfc3339(at);
    html! { time.ago datetime=(exact) title=(exact) { (rough(at.elapsed().unwrap_or_default())) " ago" } }
}

/// A future time, with the exact time on hover.
pub(super) fn due(at: SystemTime) -> Markup {
    let exact = rfc3339(at);
    html! {
        time datetime=(exact) title=(exact) {
            @match at.duration_since(SystemTime::now()) {
                Ok(left) if left.as_secs() > 0 => { "in " (rough(left)) }
                _ => "now",
            }
        }
    }
}

/// Shows only the end of a UUID, because those of one minute begin alike. The whole id is copied.
pub(super) fn short_id(id: &str) -> Markup {
    let parts = id
        .parse::<Uuid>()
        .ok()
        .and_then(|_| id.split_at_checked(28));
    html! {
        @match parts {
            Some((hidden, shown)) => code.id { span { (hidden) } (shown) },
            None => code { (id) },
        }
    }
}

/// A text with names between backticks.
pub(super) fn prose(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

pub(super) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    first.chain(chars).collect()
}
