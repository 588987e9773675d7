//! The record of messages that a broker has deleted before their consumer handled them.

use std::time::SystemTime;

/// The loss of one consumer since an operator last acknowledged one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loss {
    /// The consumer's name.
    pub consumer: String,
    /// The last observation of the broker. The next one is compared with it.
    pub checkpoint: String,
    /// What was last observed to be missing. `None` if there is no loss.
    pub reason: Option<String>,
    /// A lower bound of the lost messages. It can be 0 although there is a reason.
    pub count: u64,
    /// When the last loss was noticed.
    pub at: Option<SystemTime>,
}
