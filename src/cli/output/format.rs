//! Formats counts, times and durations for people.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last second of the year 9999.
const LATEST: Duration = Duration::from_secs(253_402_300_799);

/// Returns a count with its noun, such as `1 dead letter` or `2 dead letters`.
pub(crate) fn count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns a rough duration, such as `850 ms`, `12 s`, `3 min` or `2 h 59 min`.
pub(crate) fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        _ => outbox_core::internal::rough(duration),
    }
}

/// Returns a time relative to now, such as `3 min ago` or `in 3 min`.
pub(crate) fn relative(time: SystemTime) -> String {
    match time.elapsed() {
        Ok(age) => format!("{} ago", duration(age)),
        Err(ahead) => format!("in {}", duration(ahead.duration())),
    }
}

/// Returns a time in the format of RFC 3339, in UTC.
pub(crate) fn time(time: SystemTime) -> String {
    // `humantime` panics for a time before 1970 or after 9999.
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since.min(LATEST)).to_string()
}

/// Puts each name between backticks, and joins the names with commas.
pub(crate) fn names(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted = names.into_iter().map(|name| format!("`{}`", name.as_ref()));
    quoted.collect::<Vec<_>>().join(", ")
}
