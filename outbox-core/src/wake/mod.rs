//! How the publishers of a process wake its relay.

pub(crate) mod signal;
pub(crate) mod unread;
