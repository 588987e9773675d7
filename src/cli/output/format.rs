//! Counts, times and durations as text.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last second of the year 9999.
const LATEST: Duration = Duration::from_secs(253_402_300_799);

/// `1 dead letter`, `2 dead letters`.
pub(crate) fn count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// `850 ms`, `12 s`, `3 min`, `2 h`, `5 d`.
pub(crate) fn duration(duration: Duration) -> String {
    match (duration.as_millis(), duration.as_secs()) {
        (millis, 0) => format!("{millis} ms"),
        (_, seconds @ ..120) => format!("{seconds} s"),
        (_, seconds @ ..7200) => format!("{} min", seconds / 60),
        (_, seconds @ ..172_800) => format!("{} h", seconds / 3600),
        (_, seconds) => format!("{} d", seconds / 86_400),
    }
}

/// `3 min ago`, or `in 3 min`.
pub(crate) fn relative(time: SystemTime) -> String {
    match time.elapsed() {
        Ok(age) => format!("{} ago", duration(age)),
        Err(ahead) => format!("in {}", duration(ahead.duration())),
    }
}

/// RFC 3339, in UTC.
pub(crate) fn time(time: SystemTime) -> String {
    // `humantime` panics outside of these years.
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since.min(LATEST)).to_string()
}

/// Names in backticks, with commas.
pub(crate) fn names(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted = names.into_iter().map(|name| format!("`{}`", name.as_ref()));
    quoted.collect::<Vec<_>>().join(", ")
}
