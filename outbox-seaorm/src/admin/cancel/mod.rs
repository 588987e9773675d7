//! Carries out [`Action::Cancel`](super::Action::Cancel) for the messages of consumers.
//!
//! | the message | the operator's process | the result |
//! |---|---|---|
//! | is listed in a backlog, and no attempt runs | discards it | cancelled at once, and can be restored |
//! | runs, is a request or a replay, or cannot be read yet | writes a mark, as the application does | its consumer cancels it |
//!
//! A discarded message stays in its queue or stream until the consumer drops it as a copy.

mod apply;
mod plan;

pub(super) use self::plan::CancellableMessages;
