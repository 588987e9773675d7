//! Defines the states of messages that are neither handled nor dead.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The reason why a message is not handled yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MessageState {
    /// The handler has failed, or the broker has refused the event. The message is tried again.
    Retrying,
    /// The message's handler has been running for more than five seconds.
    Running,
    /// The message waits for other messages of its ordering key or tenant, or until its stream in the broker takes events.
    Blocked,
    /// The event was published with a delay.
    Scheduled,
    /// The message is in a consumer's backlog: it is published, and neither handled nor dead. The backlog includes the
    /// consumer's retrying, running and blocked messages.
    Waiting,
}

impl fmt::Display for MessageState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Retrying => "retrying",
            Self::Running => "running",
            Self::Blocked => "blocked",
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
        })
    }
}
