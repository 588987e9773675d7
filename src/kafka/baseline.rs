//! This module defines what the database keeps about a consumer group between two checks.

use outbox_core::{broker::SourceSpec, periods::Periods};
use serde::{Deserialize, Serialize};

use super::{offsets::Offsets, skipped::SkippedRecords};

/// The state of a consumer group at the previous check. The database keeps it as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupBaseline {
    pub(super) offsets: Offsets,
    #[serde(default)]
    pub(super) skipped: SkippedRecords,
    /// Whether a check has found that the group's offsets have expired. Only new offsets end this.
    #[serde(default)]
    pub(super) has_expired: bool,
    /// Whether the database's position follows the group's offsets. Version 0.1 does not advance that position, and drops
    /// this field.
    #[serde(default)]
    pub(super) has_position: bool,
}

impl GroupBaseline {
    /// Returns the baseline of a consumer. `has_expired` is also set if the consumer was idle for long enough. Missing
    /// offsets then mean that Kafka has forgotten them, and not that the group is new.
    ///
    /// A recent inbox row does not end an expiry that a check has found. The handlers add such rows for the messages
    /// that were already in the queue.
    pub(super) fn of(spec: &SourceSpec) -> Self {
        let mut baseline = Self::parse(spec.checkpoint.as_deref());
        baseline.has_expired |= spec.idle_for > Some(Periods::current().position_expiry);
        baseline
    }

    /// Parses a saved baseline. The text of another broker's adapter counts as an empty baseline.
    pub(super) fn parse(json: Option<&str>) -> Self {
        let json = json.unwrap_or_default();
        // Earlier builds have saved only the offsets.
        serde_json::from_str(json).unwrap_or_else(|_| Self {
            offsets: serde_json::from_str(json).unwrap_or_default(),
            ..Self::default()
        })
    }

    pub(super) fn to_json(&self) -> Option<String> {
        serde_json::to_string(self).ok()
    }
}
