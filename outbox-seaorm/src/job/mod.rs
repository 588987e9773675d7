//! The status of a message in the consumers of its service.

pub(crate) mod discard;
pub(crate) mod places;
pub(crate) mod progress;
pub(crate) mod records;
pub(crate) mod retention;
pub(crate) mod retries;
mod rows;
mod state;
pub(crate) mod status;

pub use state::MessageState;
pub use status::{JobStatus, MessageStatus};
