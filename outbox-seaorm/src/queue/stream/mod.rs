//! The stream: all messages within the retention, for consumers and handlers that are added later.

pub(crate) mod backfill;
pub(crate) mod counter;
pub(crate) mod retention;
pub(crate) mod search;
