//! This module defines the checkpoint of a long job, as the store sees it.

use std::sync::Arc;

use uuid::Uuid;

use super::MessageKey;

/// The right of one attempt to save the checkpoint of its message.
#[derive(Debug, Clone)]
pub struct CheckpointClaim {
    /// The name of the handler's inbox.
    pub consumer: Arc<str>,
    /// The message that the checkpoint belongs to.
    pub message: MessageKey,
    /// The attempt's fencing token. Only the attempt that has claimed the checkpoint last can save it.
    pub owner: Uuid,
}

/// A job's committed checkpoint.
#[derive(Debug, Clone, Default)]
pub struct SavedCheckpoint {
    /// The JSON. It is `None` before the first save.
    pub value: Option<Vec<u8>>,
    /// The highest number that a save has had. Version 0.1 saves no number.
    pub number: Option<i64>,
    /// The number of saves of all attempts.
    pub saves: u64,
}

/// How far a job has come, by its committed saves.
#[derive(Debug, Clone, Copy, Default)]
pub struct CheckpointCounts {
    /// The number of saves of all attempts.
    pub saves: u64,
    /// As [`SavedCheckpoint::number`].
    pub number: Option<i64>,
}

/// Why an attempt must not continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Interruption {
    /// The cancellation of the message was requested.
    #[error("the message is cancelled")]
    Cancelled,
    /// Another attempt has taken the message over, or has finished it.
    #[error("another process has taken the message over")]
    Superseded,
    /// The runtime stops, or isolates another message. The next attempt continues the work.
    #[error("the process stops, or must run another message alone")]
    Stopped,
}
