//! This module describes the progress of a consumer, as the broker reports it.

use std::time::Duration;

use serde::Serialize;

use super::{position::ReadPosition, window::StreamWindow};
use crate::serde_time;

/// The progress of a consumer across all its processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ConsumerProgress {
    /// The consumer's name.
    pub name: String,
    /// The stream that the consumer reads. The names of several streams are separated by `, `.
    pub stream: String,
    /// The subjects of the events that the consumer handles.
    pub subjects: Vec<String>,
    /// Messages that are not delivered yet.
    pub pending: u64,
    /// Messages that are delivered and not acknowledged: they run, or wait for a retry.
    pub ack_pending: u64,
    /// The number of unacknowledged messages that were delivered more than once.
    pub redelivered: u64,
    /// Ordering keys that a dead letter blocks.
    pub blocked_keys: u64,
    /// The age of the oldest message that is not acknowledged. `None` if there is none.
    #[serde(with = "serde_time")]
    pub oldest: Option<Duration>,
    /// Whether any process currently asks the broker for this consumer's messages. `None` if that is not known.
    pub read: Option<bool>,
    /// Whether a stream rewrites the subjects of the messages that it stores. `subjects` then has the rewritten
    /// subjects.
    #[serde(skip)]
    pub is_transformed: bool,
    /// The subjects that another consumer with the same inbox takes, too, each with the name of that consumer.
    #[serde(skip)]
    pub shared: Vec<(String, String)>,
    /// The consumer's backlog in each of its streams. The list is empty if the broker keeps each message until the
    /// consumer has acknowledged it.
    #[serde(skip)]
    pub windows: Vec<StreamWindow>,
    /// The consumer's position in each of these streams.
    #[doc(hidden)]
    #[serde(skip)]
    pub positions: Vec<ReadPosition>,
}
