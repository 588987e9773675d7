//! The formats and ids of messages.

pub(super) mod codecs;
pub(super) mod event_versions;
pub(super) mod foreign;
pub(crate) mod identity;
