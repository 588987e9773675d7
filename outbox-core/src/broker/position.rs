//! This module describes how far a consumer has read a stream, in the form that the database records.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{error::BrokerError, window::StreamWindow};
use crate::message::wire_message::{StreamPosition, WireMessage};

/// A consumer's position in one stream. Times are microseconds since 1970, by the broker's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadPosition {
    /// The state of the stream and of the consumer at the observation.
    pub window: StreamWindow,
    /// The time of the observation.
    pub observed_at: i64,
    /// Where the consumer continues.
    pub resume: Resume,
    /// The broker's settings of the consumer, with the subjects of all builds. Empty if they are not known.
    pub settings: String,
    /// In a record: the database may lack messages up to this sequence, so the position passes them only in a comparison.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubted_until: Option<u64>,
    /// What only a new observation knows.
    #[serde(skip)]
    pub activity: DurableActivity,
}

/// The first message that a consumer reads if the broker has to create the consumer again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resume {
    /// The message with which the consumer has once started.
    #[default]
    Origin,
    /// The message after this sequence. If the stream has used its sequences again, the time
    /// [`settled_before`](ReadPosition::settled_before) counts instead.
    After(u64),
    /// The first message since this time. An operator has reset the consumer.
    Since(i64),
}

/// The present use of a consumer in its broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DurableActivity {
    /// The time at which the broker has created the consumer.
    pub created_at: i64,
    /// The [rewind](RecordedStart::rewind) after which the consumer was created.
    pub rewind: Option<Uuid>,
    /// Whether another consumer can have settled messages of this one since the last recorded position.
    pub has_false_acknowledgements: bool,
    /// The time of the stream's first message, if the stream has deleted earlier ones.
    pub first_kept: Option<i64>,
}

impl ReadPosition {
    /// Returns the time before which each stored message is settled.
    #[must_use]
    pub fn settled_before(&self) -> i64 {
        let age = self.window.oldest.unwrap_or_default().as_micros();
        self.observed_at
            .saturating_sub(age.try_into().unwrap_or(i64::MAX))
    }

    /// Returns whether the consumer has had no unsettled message at the observation.
    #[must_use]
    pub const fn is_drained(&self) -> bool {
        self.window.pending + self.window.ack_pending == 0
    }

    /// Returns the sequence up to which all messages are settled, or 0 if the position has no sequence.
    #[must_use]
    pub const fn settled(&self) -> u64 {
        match self.resume {
            Resume::After(sequence) => sequence,
            Resume::Origin | Resume::Since(_) => 0,
        }
    }

    /// Returns whether the consumer can have settled a message since `earlier`.
    pub(crate) fn is_ahead_of(&self, earlier: &Self) -> bool {
        let reached = earlier.window.delivered_sequence.max(earlier.settled());
        self.window.delivered_sequence > reached
            || self.window.ack_pending < earlier.window.ack_pending
            || self.settings != earlier.settings
    }
}

/// The messages of one stream that a consumer has passed since its recorded position.
#[derive(Debug, Clone)]
pub struct PassedRange {
    /// The recorded position.
    pub recorded: ReadPosition,
    /// The present position.
    pub present: ReadPosition,
    /// The last sequence of the range. Later messages belong to the range only if a backfill has read them.
    pub until: u64,
}

/// A message of a [`PassedRange`].
#[derive(Debug)]
pub struct PassedMessage {
    /// The message, as its consumer gets it.
    pub message: WireMessage,
    /// The position of the message in its stream.
    pub origin: StreamPosition,
    /// Whether the consumer has settled the message for certain. After the ack floor, the broker does not say that.
    pub is_settled: bool,
}

/// Compares a consumer's streams with its database. The transfer of a consumer calls it, so that no later message enters the
/// queue before a lost one.
#[async_trait]
pub trait Comparer: fmt::Debug + Send + Sync + 'static {
    /// Returns whether the runtime's watch has found a range to compare.
    fn is_due(&self) -> bool;

    /// Notes that the database has lost commits.
    fn note_loss(&self);

    /// Copies the messages that the database lacks into the consumer's queue.
    ///
    /// # Errors
    ///
    /// The broker or the database is unavailable, or the consumer waits for an operator.
    async fn compare(&self) -> Result<(), BrokerError>;
}

/// What the database knows about the start of a consumer in its broker.
#[derive(Debug, Clone, Default)]
pub struct RecordedStart {
    /// The recorded position in each stream. A consumer that the broker lacks is created there.
    pub positions: Vec<ReadPosition>,
    /// The id of the consumer's last return to its positions. The broker replaces a consumer that is older than that.
    pub rewind: Option<Uuid>,
    /// The subjects that have come from another consumer.
    pub moved: Vec<InheritedSubject>,
    /// `None` if no runtime runs the consumer.
    pub comparer: Option<Arc<dyn Comparer>>,
}

/// A subject that a consumer has taken over from another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InheritedSubject {
    /// The subject, which can have wildcards.
    pub subject: String,
    /// The positions of the other consumer at the move. The subject's earlier messages are not delivered.
    pub positions: Vec<ReadPosition>,
}

/// A number that changes when the database can have lost commits, and that survives a clean restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerMark(pub i64);
