//! Where a durable starts.

use std::fmt;

use serde_json::json;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::api::JsonSettings;

/// Where a durable starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    All,
    New,
    Sequence(u64),
    Time(OffsetDateTime),
}

impl Start {
    pub(crate) fn write(self, settings: &mut JsonSettings) {
        let (policy, option) = match self {
            Self::All => ("all", None),
            Self::New => ("new", None),
            Self::Sequence(sequence) => (
                "by_start_sequence",
                Some(("opt_start_seq", json!(sequence))),
            ),
            Self::Time(time) => match time.format(&Rfc3339) {
                Ok(time) => ("by_start_time", Some(("opt_start_time", json!(time)))),
                Err(_) => ("by_start_sequence", Some(("opt_start_seq", json!(1)))),
            },
        };
        settings.insert("deliver_policy".to_owned(), json!(policy));
        settings.extend(option.map(|(field, value)| (field.to_owned(), value)));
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
