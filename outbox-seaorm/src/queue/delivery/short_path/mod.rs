//! Runs three steps as one statement each, on PostgreSQL: moving events from the outbox into the queues (`store`),
//! claiming and reading messages (`fetch`), and deleting settled messages (`settle`).
//!
//! A statement outside a transaction takes one round trip, and holds no lock while it waits for its client. The price
//! is that the whole statement has one snapshot, which is older than the locks that the statement takes. `store` and
//! `fetch` explain how they cope with that.
//!
//! The statements need a connection that outbox has opened with its [planner settings](crate::db::dialect::SESSION_FITS).
//! So they do not run behind a pooler, or on the application's connections.

mod fetch;
mod session;
mod settle;
mod store;

pub(super) use self::{fetch::fetch, settle::settle, store::move_rows};
