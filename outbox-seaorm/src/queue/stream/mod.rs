//! The stream keeps all messages for the time of the retention, so that consumers and handlers can be added later.

pub(crate) mod backfill;
pub(crate) mod counter;
pub(crate) mod retention;
pub(crate) mod search;
pub(crate) mod summary;
pub(crate) mod unread;
