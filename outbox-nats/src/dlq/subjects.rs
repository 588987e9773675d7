//! Builds the subjects of the dead-letter stream.

use std::fmt;

use outbox_core::broker::StreamPosition;
use time::OffsetDateTime;

/// The identity of a dead letter: its consumer and its original message. The time is included because a stream reuses
/// sequences after it has lost its last messages, or after it was created again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DlqKey {
    pub(crate) consumer: String,
    pub(crate) stream: String,
    pub(crate) sequence: u64,
    pub(crate) stored_at: OffsetDateTime,
}

impl DlqKey {
    pub(crate) fn new(consumer: &str, origin: &StreamPosition) -> Self {
        Self {
            consumer: consumer.to_owned(),
            stream: origin.stream.clone(),
            sequence: origin.sequence,
            stored_at: origin.stored_at.into(),
        }
    }
}

impl fmt::Display for DlqKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.stored_at.unix_timestamp_nanos();
        write!(
            f,
            "{}.{}.{}.{nanos}",
            self.consumer, self.stream, self.sequence
        )
    }
}

/// The subjects of one dead-letter stream.
#[derive(Debug, Clone)]
pub(crate) struct DlqSubjects(pub(super) String);

impl DlqSubjects {
    pub(crate) fn all(&self) -> String {
        format!("{}.>", self.0)
    }

    pub(crate) fn letter(&self, key: &DlqKey) -> String {
        format!("{}.letter.{key}", self.0)
    }

    /// Returns the subject for the body of a letter that is too large for one message.
    pub(crate) fn body(&self, key: &DlqKey) -> String {
        format!("{}.letter.{key}.body", self.0)
    }
}
