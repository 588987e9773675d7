//! Defines held events. An event that cannot be published now moves from the outbox to the held table.

use std::{
    fmt,
    str::FromStr,
    time::{Duration, SystemTime},
};

use serde::Serialize;
use uuid::Uuid;

use crate::message::row::OutboxRow;

/// Why an event is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum HeldReason {
    /// The broker refused the event, or the connection ended while the event was being sent. The relay tries again
    /// later.
    Retrying,
    /// The event has not failed, but has to wait: an earlier event of its ordering key is held, its stream is
    /// unavailable, or the relay had no room for it in memory.
    Blocked,
    /// The event was published with a delay.
    Scheduled,
    /// The event is a dead letter until somebody replays or discards it.
    Dead,
    /// An operator has discarded or cancelled the event. It can be restored for some days.
    Discarded,
}

impl HeldReason {
    /// All reasons except `Discarded`, because a discarded event no longer waits to be published.
    pub const ALL: [Self; 4] = [Self::Retrying, Self::Blocked, Self::Scheduled, Self::Dead];

    /// The name in the table and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Retrying => "retrying",
            Self::Blocked => "blocked",
            Self::Scheduled => "scheduled",
            Self::Dead => "dead",
            Self::Discarded => "discarded",
        }
    }
}

impl fmt::Display for HeldReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for HeldReason {
    type Err = UnknownHeldReason;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .chain([Self::Discarded])
            .find(|reason| reason.as_str() == name)
            .ok_or_else(|| UnknownHeldReason(name.chars().take(40).collect()))
    }
}

/// The held table has a reason that this release of outbox does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown reason {0:?} in the held table")]
pub struct UnknownHeldReason(String);

/// A held event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldRow {
    /// The row's id in the held table.
    pub id: i64,
    /// The target whose outbox the event belongs to.
    pub target: String,
    /// The event. Its sequence number in the outbox is valid only if the event [blocks its key](Self::blocks_key).
    pub row: OutboxRow,
    /// `true` if the later events of the event's key wait for it. A scheduled event never blocks its key.
    pub blocks_key: bool,
    /// The reason why the event is held.
    pub reason: HeldReason,
    /// The name by which the application can cancel or replace a scheduled event, if the event has one.
    pub name: Option<String>,
    /// The number of failed attempts to publish the event.
    pub attempts: u32,
    /// The time until the event is due, by the database's clock. The time is zero if the event is due now.
    pub due_in: Duration,
    /// The text of the event's first failure.
    pub first_error: Option<String>,
    /// The text of the event's latest failure.
    pub last_error: Option<String>,
    /// The time at which the event entered the held table.
    pub held_at: SystemTime,
    /// The time at which the row last changed.
    pub changed_at: SystemTime,
}

/// A move from the outbox to the held table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldMove {
    /// The row's sequence number in the outbox.
    pub seq: i64,
    /// The row's message id. The row is moved only if both its sequence number and its id match, because a database can
    /// reuse a sequence number.
    pub id: Uuid,
    /// The reason why the row is held.
    pub reason: HeldReason,
    /// The time from now until the row is due.
    pub due_in: Duration,
    /// The number of failed attempts so far.
    pub attempts: u32,
    /// The failure's text.
    pub error: Option<String>,
}

/// A held row without its payload and headers. The relay uses the summary to decide whether to requeue the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldSummary {
    /// The row's id in the held table.
    pub id: i64,
    /// The sequence number that the row had in the outbox. The row returns under this number, and so keeps its position
    /// among the events of its key. With `None`, the row gets a new number.
    pub seq: Option<i64>,
    /// The ordering key.
    pub key: Option<String>,
    /// The service that has published the event. An event that was inserted by SQL has none.
    pub service: Option<String>,
    /// The subject.
    pub subject: String,
    /// The reason why the row is held.
    pub reason: HeldReason,
    /// `true` if the row's due time has passed.
    pub due: bool,
    /// The number of failed attempts to publish the row.
    pub attempts: u32,
    /// The size of the payload, in bytes.
    pub size: usize,
}

/// The held rows of an ordering key that later rows of the key can pass.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PassedHeld {
    /// The services whose rows wait for a dead row.
    pub services: Vec<String>,
    /// The subjects whose blocked rows wait for a queue in the broker.
    pub subjects: Vec<String>,
}

/// The position at which the relay continues its scan of the held rows that have kept their sequence number. Rows
/// without an ordering key are scanned by sequence number, and the other rows by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeldFrom {
    /// Rows without an ordering key, from this sequence number on.
    Number(i64),
    /// Rows with a key, from this key on.
    Key(String),
}

/// A selection of held rows.
#[derive(Debug, Clone, Default)]
pub struct HeldFilter {
    /// The reasons to select. An empty list selects all reasons.
    pub reasons: Vec<HeldReason>,
    /// The last id of the previous page. Only rows with higher ids are selected, in the order of their ids.
    pub after_id: Option<i64>,
    /// The most rows to return.
    pub limit: u32,
    /// The most bytes of payloads to return. The first row is returned even if it is larger.
    pub max_bytes: usize,
}
