//! Delivers the messages of a queue, and settles them.
//!
//! | step | file |
//! |---|---|
//! | A pull takes messages from its buffer, and starts fetches | `subscription` |
//! | A fetch claims messages, and reads them | `fetch`, with `ordering` for an ordered consumer |
//! | An empty queue is polled | `idle` |
//! | The consumer acknowledges, retries or dead-letters a delivery | `settle`, which calls `deletion` or `redelivery` |
//! | A periodic check finds messages that are stuck | `repair` |
//!
//! On PostgreSQL, `short_path` has a single statement for each frequent step. `path` chooses between that statement
//! and the transaction.

mod deletion;
mod fetch;
mod idle;
pub(crate) mod ordering;
pub(super) mod path;
mod redelivery;
mod repair;
pub(crate) mod settle;
mod short_path;
pub(crate) mod subscription;
