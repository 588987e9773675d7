//! What an operator can pause.

use std::fmt;

/// A part of a service that can be paused.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Part {
    /// A consumer, by its name. While it is paused, its messages wait in the broker.
    Consumer(String),
    /// The relay of a target, by the target's name. While it is paused, events wait in the outbox. All services that
    /// use the target share its relay, and so its pause.
    Relay(String),
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Consumer(name) => write!(f, "consumer {name}"),
            Self::Relay(target) => write!(f, "relay {target}"),
        }
    }
}
