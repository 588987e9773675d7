//! Formats numbers, times, ids and sentences for the pages.

use std::time::{Duration, SystemTime};

use maud::{Html, html};
use outbox_core::internal::inflected;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use uuid::Uuid;

use crate::admin::Backlog;

/// The script `live.js` updates such texts, and must round alike.
pub(super) use outbox_core::internal::rough;

/// The number of characters at the beginning of a UUID that [`short_id`] hides. The last eight digits remain.
const HIDDEN_ID_LENGTH: usize = 28;

/// Formats a number with commas between groups of three digits.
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

/// Formats a count as `?` if it is unknown, and with a `+` if counting has stopped at [`Backlog::COUNT_LIMIT`].
pub(super) fn capped(value: Option<u64>) -> String {
    match value {
        None => "?".to_owned(),
        Some(value @ Backlog::COUNT_LIMIT..) => number(value) + "+",
        Some(value) => number(value),
    }
}

/// Formats a count with its noun, such as "1 dead letter" or "2,000 dead letters".
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{} {}", number(count), inflected(count, noun))
}

pub(super) fn rfc3339(at: SystemTime) -> String {
    let at = OffsetDateTime::from(at);
    let millis = at.replace_millisecond(at.millisecond()).unwrap_or(at);
    millis.format(&Rfc3339).unwrap_or_default()
}

/// The smallest unit that [`time_of_day`] shows.
#[derive(Clone, Copy)]
pub(super) enum TimePrecision {
    Minute,
    Second,
    Millisecond,
}

/// Formats the time of day in UTC, such as `03:12`, `03:12:20` or `03:12:20.412`.
pub(super) fn time_of_day(at: SystemTime, precision: TimePrecision) -> String {
    let (hour, minute, second, milli) = OffsetDateTime::from(at).to_hms_milli();
    match precision {
        TimePrecision::Minute => format!("{hour:02}:{minute:02}"),
        TimePrecision::Second => format!("{hour:02}:{minute:02}:{second:02}"),
        TimePrecision::Millisecond => format!("{hour:02}:{minute:02}:{second:02}.{milli:03}"),
    }
}

/// Renders a past time as "5 min ago". The exact time appears on hover.
pub(super) fn ago(at: SystemTime) -> Html {
    let exact = rfc3339(at);
    html! { time.ago datetime=(exact) title=(exact) { (rough(at.elapsed().unwrap_or_default())) " ago" } }
}

/// Renders a future time as "in 5 min", or as "now" if the time has come. The exact time appears on hover.
pub(super) fn due(at: SystemTime) -> Html {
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

/// Renders an id. Of a UUID only the end is visible, because UUIDs of version 7 from one minute begin with the same
/// digits. The beginning stays in the HTML, so that the operator can copy the whole id.
pub(super) fn short_id(id: &str) -> Html {
    let parts = id
        .parse::<Uuid>()
        .ok()
        .and_then(|_| id.split_at_checked(HIDDEN_ID_LENGTH));
    html! {
        @match parts {
            Some((hidden, shown)) => code.id { span { (hidden) } (shown) },
            None => code { (id) },
        }
    }
}

/// Renders a text, and sets the parts between backticks as code.
pub(super) fn prose(text: &str) -> Html {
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

/// Works like [`rough`], and gives a duration below ten seconds in milliseconds.
pub(super) fn short_duration(duration: Duration) -> String {
    match duration.as_millis() {
        0 => "< 1 ms".to_owned(),
        millis @ ..10_000 => format!("{} ms", number(millis as u64)),
        _ => rough(duration),
    }
}
