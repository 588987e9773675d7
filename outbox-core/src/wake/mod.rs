//! Wakes the relay of this process when a transaction has committed events.

mod publish_rate;
pub(crate) mod signal;
pub(crate) mod unread;
