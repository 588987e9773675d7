//! Formats counts, times and durations for people.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last second of the year 9999.
const LATEST: Duration = Duration::from_secs(253_402_300_799);

/// Returns a count with its noun, such as `1 dead letter` or `2 dead letters`.
pub(crate) fn count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns a rough duration in one unit, such as `850 ms`, `12 s`, `3 min`, `2 h` or `5 d`.
pub(crate) fn duration(duration: Duration) -> String {
    match (duration.as_millis(), duration.as_secs()) {
        (millis, 0) => format!("{millis} ms"),
        (_, seconds @ ..120) => format!("{seconds} s"),
        (_, seconds @ ..7200) => format!("{} min", seconds / 60),
        (_, seconds @ ..172_800) => format!("{} h", seconds / 3600),
        (_, seconds) => format!("{} d", seconds / 86_400),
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
