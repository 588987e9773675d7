//! Delivers the messages of a queue, and settles them.
//!
//! | step | file |
//! |---|---|
//! | A pull takes messages from its buffer, and starts fetches | `subscription` |
//! | A fetch claims messages, and reads them | `fetch`, with `ordering` for an ordered consumer |
//! | The messages of a key or tenant form a chain | `chain`, and `key_limit` for the limits of a chain |
//! | The start of a saga passes the messages that wait for it | `saga_start` |
//! | The running messages are counted | `slots` |
//! | An empty queue is polled | `idle` |
//! | The consumer acknowledges, retries or dead-letters a delivery | `settle`, which calls `deletion` or `redelivery` |
//! | A periodic check finds messages that are stuck | `repair`, `stranded` |
//!
//! On PostgreSQL, `short_path` has a single statement for each frequent step. `path` chooses between that statement
//! and the transaction.

pub(crate) mod aside;
pub(crate) mod chain;
mod deletion;
mod fetch;
mod idle;
mod key_limit;
mod lease;
mod ordering;
pub(super) mod path;
mod read;
mod redelivery;
mod repair;
mod saga_start;
mod series;
pub(crate) mod settle;
mod short_path;
mod slots;
mod stranded;
pub(crate) mod subscription;
