//! This module defines the id of a dead letter, and the id's text form.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The id of a dead letter. As text it is `outbox:17` or `consumer:42`.
///
/// A message fails either in the relay or in a consumer, so this enum will get no further variant.
///
/// ```
/// # mod outbox { pub use outbox_core::broker as admin; }
/// use outbox::admin::DeadLetterId;
///
/// let id: DeadLetterId = "consumer:42".parse().unwrap();
/// assert_eq!(id, DeadLetterId::Consumer(42));
/// assert_eq!(id.to_string(), "consumer:42");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum DeadLetterId {
    /// An event that could not be published. Events that are held for another reason, such as a delay, have this kind
    /// of id too. The value is the id of the event's row in `outbox_held`.
    Outbox(i64),
    /// A message that a consumer could not handle. The value is the number of its dead letter.
    Consumer(u64),
}

impl fmt::Display for DeadLetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Outbox(id) => write!(f, "outbox:{id}"),
            Self::Consumer(number) => write!(f, "consumer:{number}"),
        }
    }
}

/// The text is not the id of a dead letter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not the id of a dead letter; ids look like `outbox:17` or `consumer:42`")]
pub struct InvalidDeadLetterId(String);

impl FromStr for DeadLetterId {
    type Err = InvalidDeadLetterId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = match text.split_once(':') {
            Some(("outbox", id)) => id.parse().ok().map(Self::Outbox),
            Some(("consumer", number)) => number.parse().ok().map(Self::Consumer),
            _ => None,
        };
        parsed.ok_or_else(|| InvalidDeadLetterId(text.chars().take(60).collect()))
    }
}

impl From<DeadLetterId> for String {
    fn from(id: DeadLetterId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for DeadLetterId {
    type Error = InvalidDeadLetterId;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}
