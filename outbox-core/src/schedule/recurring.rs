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

    /// Returns the event of a period. The event's id depends only on the service, the schedule and the period. So the
    /// inbox drops the copy if a restored backup publishes the period again.
    pub(super) fn event(&self, service: &str, period: SystemTime) -> OutboxRecord {
        let since = period.duration_since(SystemTime::UNIX_EPOCH);
        let name = format!("{SCHEDULE_PREFIX}{}", self.name);
        let text = format!("{service} {name} {}", since.unwrap_or_default().as_secs());
        OutboxRecord {
            id: Uuid::new_v5(&Uuid::NAMESPACE_OID, text.as_bytes()),
            name: Some(name),
            ..self.record.clone()
        }
    }
}
