//! The formats and ids of messages.

mod cloud_events;
#[cfg(feature = "all")]
pub(super) mod codecs;
mod copies;
pub(super) mod event_versions;
pub(super) mod foreign;
pub(crate) mod identity;
