//! Delivers the messages of a queue, and settles them. `path` is the entry to the steps that each message takes.

mod fetch;
mod idle;
pub(crate) mod ordering;
pub(super) mod path;
mod repair;
pub(crate) mod settle;
mod short_path;
pub(crate) mod subscription;
