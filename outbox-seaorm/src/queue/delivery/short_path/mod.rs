//! Runs three steps as one statement each, on PostgreSQL: moving events from the outbox into the queues (`enqueue`),
//! claiming and reading messages (`fetch`), and deleting settled messages (`settle`).
//!
//! A statement outside a transaction takes one round trip, and holds no lock while it waits for its client. The price
//! is that the whole statement has one snapshot, which is older than the locks that the statement takes. `enqueue` and
//! `fetch` explain how they cope with that.
//!
//! The statements need a connection that outbox has opened with its [planner settings](crate::db::dialect::SESSION_FITS).
//! So they do not run behind a pooler, or on the application's connections.

mod enqueue;
mod fetch;
mod session;
mod settle;

pub(super) use self::{enqueue::move_rows, fetch::fetch, settle::settle};
