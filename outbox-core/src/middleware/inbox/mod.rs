//! The inbox: one transaction for the inbox row, the handler's effect, and the events that the handler publishes.
//!
//! `layer` chooses one of the modes `transaction`, `shared` and `deferred`. `session` has the steps that they share.

mod deferred;
mod layer;
mod session;
mod shared;
mod transaction;

pub use layer::{Inbox, InboxLayer};
pub(crate) use layer::{inboxes_of, without_inbox};
