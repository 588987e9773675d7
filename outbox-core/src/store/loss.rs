//! This module defines the record of messages that a broker has deleted before their consumer handled them.

use std::time::SystemTime;

/// The messages that one consumer has lost since an operator last acknowledged a loss.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loss {
    /// The consumer's name.
    pub consumer: String,
    /// The consumer's position in the broker at the last observation, as text. The next observation is compared with
    /// this checkpoint to find messages that the broker has deleted in between.
    pub checkpoint: String,
    /// The description of the latest loss. `None` if there is no loss.
    pub reason: Option<String>,
    /// A lower bound of the number of lost messages. It can be 0 although `reason` is set, because some losses cannot
    /// be counted.
    pub count: u64,
    /// When the last loss was noticed.
    pub at: Option<SystemTime>,
}
