//! Store, fetch and settle as one statement each, on PostgreSQL.
//!
//! A statement outside a transaction takes one round trip, and holds no lock while it waits for its client. It has one snapshot,
//! which is older than its locks. Each file says why that is enough.
//!
//! The statements need a session of the system with its [planner settings](crate::db::pools::SESSION_FITS). So they do not run
//! behind a pooler, or on the application's connections.

mod fetch;
mod session;
mod settle;
mod store;

pub(super) use self::{fetch::fetch, settle::settle, store::move_rows};
