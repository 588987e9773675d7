//! Keeps the records of each consumer: the inbox of handled messages, the attempt log, and the versions of entities.
//!
//! `store.rs` implements the engine's `InboxStore`, and calls the other files. `record.rs` has the path of a usual message.

mod attempt_log;
pub(crate) mod cancel;
pub(crate) mod checkpoint;
mod coalesce;
pub(crate) mod discard;
pub(crate) mod failures;
mod handler_commit;
pub(crate) mod letter;
mod look_up;
pub(crate) mod outcome;
pub(crate) mod prune;
pub(crate) mod read_beside;
mod record;
pub(crate) mod replaced;
mod shared_transaction;
pub(crate) mod sqlx_argument;
mod statement;
mod store;
mod versions;
