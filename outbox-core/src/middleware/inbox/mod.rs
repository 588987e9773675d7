//! The inbox commits the inbox row, the handler's effect, and the events that the handler publishes in one transaction.
//!
//! `layer` chooses one of the modes `transaction`, `shared` and `deferred`. `session` has the steps that all modes use.

mod deferred;
mod layer;
mod session;
mod shared;
mod transaction;

pub(crate) use layer::{BuiltStack, build_stack, without_inbox};
pub use layer::{Inbox, InboxLayer};
