//! The ages and counts that several rules use.

use std::time::{Duration, SystemTime};

/// A message that has waited longer than this is a problem.
pub(super) const LATE: Duration = Duration::from_secs(60);
/// So many messages that fail or wait are a pattern.
pub(super) const MANY: usize = 5;
/// How many dead letters are read.
pub(super) const LATEST: usize = 32;
/// Older dead letters and processes say nothing about the present.
pub(super) const RECENT: Duration = Duration::from_secs(600);

pub(super) fn is_recent(at: SystemTime) -> bool {
    at.elapsed().unwrap_or_default() < RECENT
}

pub(super) fn late(age: Option<Duration>, limit: Duration) -> Option<SystemTime> {
    SystemTime::now().checked_sub(age.filter(|age| *age > limit)?)
}
