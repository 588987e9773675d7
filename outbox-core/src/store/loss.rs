//! This module defines what the database records about a consumer's broker: the last observation, and lost messages.

use std::time::SystemTime;

use uuid::Uuid;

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
    /// The server on which the consumer's position was recorded.
    pub server: Option<DatabaseServer>,
    /// The id of a return to the recorded position that is due.
    pub rewind: Option<Uuid>,
    /// Whether the consumer was paused, so that an operator confirms that return.
    pub was_paused: bool,
}

/// The server of a database. While it stays equal, the database has lost no commit, unless its rows were overwritten.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatabaseServer {
    /// A text that changes with a failover and with most restores.
    pub identity: String,
    /// A text that changes with each start of the server.
    pub started: String,
}
