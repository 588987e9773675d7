//! Held events: rows that cannot be published now.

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
    /// The broker refused the event, or the connection ended when it was sent. It is tried again later.
    Retrying,
    /// An earlier event of its key is held, its stream is unavailable, or the relay's memory was full.
    Blocked,
    /// The event was published with a delay.
    Scheduled,
    /// The event is a dead letter until somebody replays or discards it.
    Dead,

    /// An operator has discarded or cancelled the event. It can be restored for some days.
    Discarded,
}

impl HeldReason {
    /// The reasons of events that still wait.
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

/// The held table has a reason that this build does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown reason {0:?} in the held table")]
pub struct UnknownHeldReason(String);

/// A held event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldRow {
    /// The held table's own id.
    pub id: i64,
    /// The target whose outbox it belongs to.
    pub target: String,
    /// The event. Its number is valid only if it [blocks its key](Self::blocks_key).
    pub row: OutboxRow,
    /// Whether later events of its key wait for it. Never for a scheduled event.
    pub blocks_key: bool,
    /// Why it is held.
    pub reason: HeldReason,
    /// The name of a scheduled event.
    pub name: Option<String>,
    /// Counted failures.
    pub attempts: u32,
    /// How long until it is due, by the database's clock; zero if it is.
    pub due_in: Duration,
    /// The first counted failure.
    pub first_error: Option<String>,
    /// The latest one.
    pub last_error: Option<String>,
    /// When it was moved here.
    pub held_at: SystemTime,
    /// When it last changed.
    pub changed_at: SystemTime,
}

/// A move from the outbox to the held table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldMove {
    /// The row's number.
    pub seq: i64,
    /// The row's message id; both must match.
    pub id: Uuid,
    /// Why.
    pub reason: HeldReason,
    /// When it is due, from now.
    pub due_in: Duration,
    /// Counted failures so far.
    pub attempts: u32,
    /// The failure's text.
    pub error: Option<String>,
}

/// A held row without its message, by which the relay decides whether it comes back to the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldSummary {
    /// The held table's own id.
    pub id: i64,
    /// The number under which it comes back. Without one it gets a new number.
    pub seq: Option<i64>,
    /// The ordering key.
    pub key: Option<String>,
    /// The subject.
    pub subject: String,
    /// Why it is held.
    pub reason: HeldReason,
    /// Whether its time has come.
    pub due: bool,
    /// Counted failures.
    pub attempts: u32,
    /// The size of the payload, in bytes.
    pub size: usize,
}

/// A place among the held rows that have a number. Those without a key are ordered by number, the others by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeldFrom {
    /// Rows without a key, from this number on.
    Number(i64),
    /// Rows with a key, from this key on.
    Key(String),
}

/// Which held rows.
#[derive(Debug, Clone, Default)]
pub struct HeldFilter {
    /// Only these reasons; empty means all.
    pub reasons: Vec<HeldReason>,
    /// Only held ids above this one, in the order of ids: for paging a listing.
    pub after_id: Option<i64>,
    /// At most this many rows.
    pub limit: u32,
    /// Stop before the payloads exceed this many bytes; at least one row is returned.
    pub max_bytes: usize,
}
