//! Counts of messages that a broker has deleted before their consumer handled them.

use std::time::SystemTime;

/// The expired messages of one consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct Expiry {
    /// The consumer's name.
    pub consumer: String,
    /// The consumer's backlog at the last observation, as JSON.
    pub checkpoint: String,
    /// How many messages have expired since an operator last acknowledged a loss.
    pub lost: u64,
    /// When the last of them were counted.
    pub lost_at: Option<SystemTime>,
}
