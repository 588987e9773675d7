//! The status of a message in the consumers of its service.

pub(crate) mod discard;
pub(crate) mod progress;
pub(crate) mod retention;
pub(crate) mod retries;
mod status;

pub(crate) use status::read as read_status;
pub use status::{JobState, JobStatus, MessageStatus};
