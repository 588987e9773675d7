//! Expresses the position at which a new durable starts, in settings and in logs.

use std::fmt;

use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::api::JsonSettings;

/// The first message that a new durable delivers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    All,
    New,
    Sequence(u64),
    Time(OffsetDateTime),
}

impl Start {
    /// Returns the start with which an existing durable has begun.
    pub(super) fn of(settings: &JsonSettings, created: OffsetDateTime) -> Self {
        let setting = |field| settings.get(field);
        let time = |text: &str| {
            OffsetDateTime::parse(text, &Rfc3339).map_or(Self::Sequence(1), Self::Time)
        };
        match setting("deliver_policy").and_then(Value::as_str) {
            Some("new") => Self::Time(created),
            Some("by_start_time") => time(
                setting("opt_start_time")
                    .and_then(Value::as_str)
                    .unwrap_or_default(),
            ),
            _ => Self::Sequence(
                setting("opt_start_seq")
                    .and_then(Value::as_u64)
                    .unwrap_or(1),
            ),
        }
    }

    /// Writes the start into the settings of a new durable.
    pub(crate) fn write(self, settings: &mut JsonSettings) {
        settings.remove("opt_start_seq");
        settings.remove("opt_start_time");
        let mut set = |field: &str, value| settings.insert(field.to_owned(), value);
        match self {
            Self::All => {
                set("deliver_policy", json!("all"));
            }
            Self::New => {
                set("deliver_policy", json!("new"));
            }
            Self::Sequence(sequence) => {
                set("deliver_policy", json!("by_start_sequence"));
                set("opt_start_seq", json!(sequence));
            }
            Self::Time(time) => match time.format(&Rfc3339) {
                Ok(time) => {
                    set("deliver_policy", json!("by_start_time"));
                    set("opt_start_time", json!(time));
                }
                // A start at the first message misses nothing.
                Err(_) => Self::Sequence(1).write(settings),
            },
        }
    }
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("with all messages of the stream"),
            Self::New => f.write_str("with new messages"),
            Self::Sequence(sequence) => write!(f, "with message {sequence}"),
            Self::Time(time) => write!(f, "with messages stored since {time}"),
        }
    }
}
