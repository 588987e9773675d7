//! This module defines the JSON that the database keeps about a consumer on JetStream.
//!
//! Release 0.2 reads the same position. It drops the doubt and the server with each write, and has its own rules for both.

use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    broker::{ReadPosition, Resume, StreamWindow},
    store::{DatabaseServer, Loss},
};

/// The last observation of a consumer's streams, and the consumer's position.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Baseline {
    /// The time of the observation, in seconds since 1970.
    pub(crate) at: u64,
    /// The next observation is compared with these windows to find lost messages.
    pub(crate) windows: Vec<StreamWindow>,
    #[serde(default)]
    position: Option<RecordedPosition>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) repairable: Option<RepairableLoss>,
}

/// How far a consumer has come. Each earlier message was handled or queued before this record committed, so a restore
/// keeps both or neither.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordedPosition {
    /// The number of writes. It is 0 for a position that is derived from an observation of version 0.1.
    pub revision: u64,
    /// A random value of each write. A restore can repeat the revision and all other fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write: Option<Uuid>,
    /// The time of the write, in seconds since 1970.
    pub at: u64,
    /// The id of the consumer's last rewind.
    pub rewind: Option<Uuid>,
    /// The position in each stream.
    pub streams: Vec<ReadPosition>,
    /// The database's server at the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<DatabaseServer>,
    /// The way in which the last writer's build has identified messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_scheme: Option<String>,
    /// The time of the last write that has changed `key_scheme`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_scheme_changed_at: Option<u64>,
    /// The gravest reason for the streams' [doubted ranges](ReadPosition::doubted_until).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubt: Option<Doubt>,
}

/// Why the database may lack messages that a durable has passed. The later variants are graver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Doubt {
    /// A process has not watched the database or the durable all the time.
    Unwatched,
    /// The database's server has started again.
    Restart,
    /// The server's run has ended, or the database has lost a commit that a process has seen.
    Loss,
}

/// A recorded loss that consists only of the last messages of streams, which relays can publish again.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct RepairableLoss {
    /// The recorded reason. If the row has another one, a further loss has followed, or an operator has acknowledged.
    pub(crate) reason: String,
    /// The time at which the loss was noticed, in seconds since 1970.
    pub(crate) at: u64,
    /// The last observations before the loss.
    pub(crate) windows: Vec<StreamWindow>,
}

/// Returns the present time in seconds since 1970.
pub(crate) fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

impl Baseline {
    /// Parses a consumer's row. The text of another broker counts as an empty baseline.
    #[must_use]
    pub fn of(row: Option<&Loss>) -> Self {
        let json = row.map_or("", |row| &row.checkpoint);
        let mut baseline: Self = serde_json::from_str(json).unwrap_or_default();
        baseline.position = Some(baseline.position());
        baseline
    }

    /// Returns the recorded position.
    #[must_use]
    pub fn position(&self) -> RecordedPosition {
        self.position.clone().unwrap_or_else(|| RecordedPosition {
            at: self.at,
            streams: self
                .windows
                .iter()
                .filter_map(|window| self.derive(window))
                .collect(),
            ..RecordedPosition::default()
        })
    }

    /// Returns the JSON with the position `streams` as the next revision.
    #[must_use]
    pub fn with_position(
        self,
        streams: Vec<ReadPosition>,
        rewind: Option<Uuid>,
        server: &DatabaseServer,
    ) -> String {
        let old = self.position();
        self.with_record(RecordedPosition {
            revision: old.revision + 1,
            write: Some(Uuid::new_v4()),
            at: now(),
            rewind: rewind.or(old.rewind),
            streams,
            server: Some(server.clone()),
            doubt: None,
            ..old
        })
    }

    pub(super) fn with_record(mut self, record: RecordedPosition) -> String {
        // The search for lost messages needs a first observation, also if the process ends at once.
        if self.windows.is_empty() && record.doubt.is_none() {
            self.windows = record
                .streams
                .iter()
                .map(|position| position.window.clone())
                .collect();
            self.at = now();
        }
        self.position = Some(record);
        self.to_json()
    }

    /// Drops the last observation, so that the search for lost messages begins at the next position.
    #[must_use]
    pub fn without_observation(mut self) -> Self {
        self.windows.clear();
        self
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    fn derive(&self, window: &StreamWindow) -> Option<ReadPosition> {
        let settled = match window.ack_pending {
            0 => window.delivered_sequence,
            _ => window.oldest_sequence?.saturating_sub(1),
        };
        Some(ReadPosition {
            window: window.clone(),
            observed_at: Duration::from_secs(self.at).as_micros().try_into().ok()?,
            resume: Resume::After(settled),
            ..ReadPosition::default()
        })
    }
}

impl RecordedPosition {
    pub(crate) fn in_stream(&self, stream: &str) -> Option<&ReadPosition> {
        self.streams
            .iter()
            .find(|position| position.window.stream == stream)
    }

    pub(crate) fn age(&self) -> Duration {
        Duration::from_secs(now().saturating_sub(self.at))
    }

    /// Returns the age of the oldest message after the position. `skew` is added to each age by the broker's clock.
    pub(crate) fn reach(&self, skew: Duration) -> Option<Duration> {
        let backlog = |position: &ReadPosition| match position.resume {
            Resume::After(_) if position.is_drained() => Duration::ZERO,
            Resume::After(_) => position.window.oldest.unwrap_or_default() + skew,
            Resume::Since(_) | Resume::Origin => Duration::from_secs(self.at),
        };
        Some(self.streams.iter().map(backlog).max()? + self.age())
    }
}
