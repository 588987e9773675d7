//! This module names the components that an operator can pause: consumers and relays.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A consumer or a relay. As text it is `consumer shipping` or `relay default`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Component {
    /// A consumer, by its name. While it is paused, its messages wait in the broker.
    Consumer(String),
    /// The relay of a target, by the target's name. While it is paused, events wait in the outbox. All services that
    /// use the target share its relay, and so its pause.
    Relay(String),
}

impl Component {
    /// Parses the text that `to_string` returns.
    #[doc(hidden)]
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ')? {
            ("consumer", name) => Some(Self::Consumer(name.to_owned())),
            ("relay", target) => Some(Self::Relay(target.to_owned())),
            _ => None,
        }
    }
}

impl fmt::Display for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Consumer(name) => write!(f, "consumer {name}"),
            Self::Relay(target) => write!(f, "relay {target}"),
        }
    }
}
