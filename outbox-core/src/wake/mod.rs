//! How the publishers of a process wake its relay.

mod publish_rate;
pub(crate) mod signal;
pub(crate) mod unread;
