//! Queries of operators: the broker's server, and its stored messages.

use serde::Serialize;
use uuid::Uuid;

use crate::message::{
    wire::encode,
    wire_message::{ORDERING_KEY, StreamPosition},
};

/// A database or broker server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[allow(clippy::exhaustive_structs, reason = "adapters build it")]
pub struct ServerInfo {
    /// Its product and version, such as `PostgreSQL 17.2`.
    pub version: String,
    /// One sentence per warning: a wrong clock, or a setting with which the server can lose data.
    pub warnings: Vec<String>,
}

/// Which messages to look for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "broker adapters match it")]
pub enum MessageQuery {
    /// The message with this id.
    Id(Uuid),
    /// Messages with this ordering key.
    Key(String),
}

impl MessageQuery {
    /// The header of messages with this key: its name and value. `None` for an id.
    #[must_use]
    pub fn header(&self) -> Option<(&'static str, String)> {
        match self {
            Self::Id(_) => None,
            Self::Key(key) => Some((ORDERING_KEY, encode(key).into_owned())),
        }
    }
}

/// A message that a broker stores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "broker adapters build it")]
pub struct FoundMessage {
    /// Its id.
    pub id: Uuid,
    /// The name of the program that published it.
    pub source: String,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// Where it is stored.
    pub origin: StreamPosition,
    /// The consumers that may not have handled it yet.
    pub waits_for: Vec<String>,
}
