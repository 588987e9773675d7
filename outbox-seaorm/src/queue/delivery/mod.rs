//! Delivers the messages of a queue, and settles them.

mod fetch;
pub(crate) mod ordering;
mod repair;
pub(crate) mod settle;
pub(crate) mod subscription;
