//! This module defines what the database records about a consumer's broker: the last observation, and lost messages.

use std::{collections::HashSet, time::SystemTime};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::broker::{ConsumerSpec, StreamPosition, WireMessage};

/// The messages that one consumer has lost since an operator last acknowledged a loss.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loss {
    /// The consumer's name.
    pub consumer: String,
    /// The consumer's position in the broker at the last observation, as text. The next observation is compared with
    /// this baseline to find messages that the broker has deleted in between.
    pub checkpoint: String,
    /// The description of the latest loss. `None` if there is no loss.
    pub reason: Option<String>,
    /// A lower bound of the number of lost messages. It can be 0 although `reason` is set, because some losses cannot
    /// be counted.
    pub count: u64,
    /// When the last loss was noticed.
    pub at: Option<SystemTime>,
    /// In a record to save: the description of a loss that relays have repaired. Without a `reason`, it ends the recorded
    /// loss.
    pub repaired: Option<String>,
    /// The last server on which the consumer's position had no doubt. Its `run` is not stored.
    pub server: Option<DatabaseServer>,
    /// The id of a return to the recorded position that is due.
    pub rewind: Option<Uuid>,
    /// Whether the consumer was paused, so that an operator confirms the repetition of lost work.
    pub was_paused: bool,
}

/// The server of a database. While it stays equal, the database has lost no commit, unless its rows were overwritten.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseServer {
    /// A text that changes with a failover and with most restores.
    pub identity: String,
    /// A text that changes with each start of the server.
    pub started: String,
    /// A text that survives a clean restart, and changes with `identity`. On PostgreSQL, it also changes with each crash. It is
    /// empty if it is unknown.
    pub run: String,
}

impl DatabaseServer {
    /// Returns whether the run of the `earlier` server has ended.
    pub(crate) fn has_ended(&self, earlier: &Self) -> bool {
        match earlier.run.is_empty() {
            true => earlier.identity != self.identity,
            false => earlier.run != self.run,
        }
    }
}

/// Messages of a stream that the database of their consumer has lost.
#[derive(Debug, Clone, Copy)]
pub struct Copies<'a> {
    /// The consumer.
    pub spec: &'a ConsumerSpec,
    /// The messages, in the order in which they enter the consumer's queue.
    pub messages: &'a [(WireMessage, StreamPosition)],
}

/// The origins of the messages that a consumer has in its queue or as dead letters. The inbox does not have these.
#[derive(Debug)]
pub struct KnownOrigins(HashSet<(u64, SystemTime)>);

impl KnownOrigins {
    /// Returns whether the consumer has the message.
    #[must_use]
    pub fn contains(&self, origin: &StreamPosition) -> bool {
        self.0.contains(&(origin.sequence, origin.stored_at))
    }
}

#[doc(hidden)]
impl FromIterator<StreamPosition> for KnownOrigins {
    fn from_iter<I: IntoIterator<Item = StreamPosition>>(origins: I) -> Self {
        Self(
            origins
                .into_iter()
                .map(|origin| (origin.sequence, origin.stored_at))
                .collect(),
        )
    }
}
