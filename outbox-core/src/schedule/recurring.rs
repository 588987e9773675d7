//! This module defines a validated schedule of this process, with its event.

use std::time::SystemTime;

use uuid::Uuid;

use crate::store::{OutboxRecord, SCHEDULE_PREFIX};

/// A schedule is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("schedule `{name}` is not valid: {why}")]
pub struct ScheduleError {
    name: String,
    why: String,
}

impl ScheduleError {
    pub(super) fn new(name: &str, why: impl Into<String>) -> Self {
        Self {
            name: name.chars().take(80).collect(),
            why: why.into(),
        }
    }
}

/// A validated schedule, with the event that it publishes.
pub(crate) struct Recurring {
    pub(super) name: String,
    /// A hash that is equal in all processes that would publish the same events at the same times.
    pub(super) definition: Uuid,
    /// The function that returns the first period after a given time.
    pub(super) period_after: Box<dyn Fn(SystemTime) -> Option<SystemTime> + Send + Sync>,
    pub(super) targets: Vec<String>,
    pub(super) record: OutboxRecord,
}

impl Recurring {
    pub(crate) fn subject(&self) -> &str {
        &self.record.subject
    }

    /// Returns the event of a period. The event's id depends only on the `salt` of the schedule's row, and on the period. So the
    /// inbox drops the copy if a restored backup publishes the period again, and another database gives other ids.
    pub(super) fn event(&self, salt: Uuid, period: SystemTime) -> OutboxRecord {
        let since = period.duration_since(SystemTime::UNIX_EPOCH);
        let name = format!("{SCHEDULE_PREFIX}{}", self.name);
        OutboxRecord {
            id: Uuid::new_v5(&salt, &since.unwrap_or_default().as_secs().to_be_bytes()),
            name: Some(name),
            ..self.record.clone()
        }
    }
}
