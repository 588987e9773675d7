//! This module describes the events that wait in an outbox, and the outbox's leader.

use std::time::{Duration, SystemTime};

use serde::{Serialize, Serializer};

use super::held::HeldReason;
use crate::serde_time;

/// The events that wait in an outbox.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Backlog {
    /// Rows in the outbox, counted up to [`Backlog::COUNT_LIMIT`].
    pub pending: u64,
    /// The age of the oldest event that should have been published by now, by the database's clock.
    #[serde(with = "serde_time")]
    pub oldest_age: Option<Duration>,
    /// The number of held events per reason, each counted up to [`Backlog::COUNT_LIMIT`].
    #[serde(serialize_with = "as_map")]
    pub held: Vec<(HeldReason, u64)>,
    /// The leader of the outbox, in any process.
    pub relay: Option<Leader>,
}

/// The relay that publishes the events of an outbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's host and process, such as `web-1, process 17`.
    pub process: String,
    /// The time at which the relay became the leader.
    #[serde(with = "serde_time")]
    pub since: SystemTime,
    /// The number of events that the leader published in the last minute, as counted a few seconds ago.
    pub per_minute: u32,
}

impl Leader {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(process: String, since: SystemTime, per_minute: u32) -> Self {
        Self {
            process,
            since,
            per_minute,
        }
    }
}

impl Backlog {
    /// Counting stops at this number, so that the query stays fast with a large backlog.
    pub const COUNT_LIMIT: u64 = 10_000;

    /// Returns the number of events that are held for `reason`.
    #[must_use]
    pub fn held(&self, reason: HeldReason) -> u64 {
        let held = self.held.iter().find(|(held, _)| *held == reason);
        held.map_or(0, |(_, count)| *count)
    }

    /// Returns the number of events that should have been published by now. Delayed events that are due are not
    /// counted, but the result is 1 if only such events wait.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        let counted =
            self.pending + self.held(HeldReason::Retrying) + self.held(HeldReason::Blocked);
        // Delayed events that are due show only in `oldest_age`.
        if self.oldest_age.is_some() {
            counted.max(1)
        } else {
            counted
        }
    }
}

fn as_map<S: Serializer>(held: &[(HeldReason, u64)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(held.iter().copied())
}
