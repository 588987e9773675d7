//! The records of each consumer: the inbox, the attempt log, and entity versions.

mod attempt_log;
mod coalesce;
pub(crate) mod discard;
mod handler_commit;
pub(crate) mod prune;
mod record;
mod shared_transaction;
mod store;
mod versions;
