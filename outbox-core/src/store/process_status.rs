//! This module defines the state that a runtime reports with each heartbeat.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::field_values::FieldValues;
use crate::{
    problem::Problem,
    serde_time,
    subject::{intersection, overlaps},
};

/// The state of a runtime at its last heartbeat. A change of its problems or running messages causes a heartbeat within
/// five seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProcessStatus {
    /// The problems in the runtime's health report.
    pub problems: Vec<Problem>,
    /// The consumers that seem stalled. In the last 30 seconds, they have had no message in flight, and have not found
    /// their backlog empty either.
    pub idle: BTreeSet<String>,
    /// The last delivery to each consumer that has received a message in this process.
    pub last_received: Vec<LastReceived>,
    /// The messages whose handlers have been running for more than five seconds: the oldest 50 per consumer.
    pub running: Vec<RunningMessage>,
    /// The statistics of the last hour, per minute. Minutes without a backlog or a failure are left out.
    pub samples: Vec<Sample>,
    /// The calls of the handlers in the last hour.
    pub handlers: Vec<HandlerSample>,
    /// The first 100 subjects that the relay of the bus's own target has published in this process.
    pub subjects: BTreeSet<String>,
    /// The values for which `subjects` has `*`.
    pub(crate) field_values: FieldValues,
}

impl ProcessStatus {
    /// Returns the parts of `filter` on which the relay may have published in this process. Each part is a filter.
    ///
    /// The status knows 100 values of the subjects' fields. If there were more, each value counts as published.
    pub fn published_within(&self, filter: &str) -> impl Iterator<Item = String> {
        let templates = self.subjects.iter();
        let templates = templates.filter(move |template| overlaps(filter, template));
        templates.filter_map(move |template| {
            let part = intersection(filter, template);
            self.field_values.may_match(template, &part).then_some(part)
        })
    }
}

/// The time at which a consumer has last received a message in one process. Retries and replays count, too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastReceived {
    /// The name of the consumer.
    pub consumer: String,
    /// The time of the delivery, by the process's clock.
    #[serde(with = "serde_time")]
    pub at: SystemTime,
}

/// A message whose handler runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunningMessage {
    /// The name of the message's consumer.
    pub consumer: String,
    /// The message's id. For a batch, this is the id of the first message.
    pub message_id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// The hash of the message's tenant.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Uuid>,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// When the attempt began, by the process's clock.
    #[serde(with = "serde_time")]
    pub since: SystemTime,
    /// The time-out of the attempt.
    #[serde(with = "serde_time")]
    pub timeout: Duration,
}

/// The backlog and the failures of a consumer or of the outbox during one minute, as one process has seen it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Sample {
    /// The consumer. `None` for the outbox.
    pub consumer: Option<String>,
    /// Minutes since 1970, by the process's clock.
    pub minute: u64,
    /// The largest backlog in this minute.
    pub pending: u64,
    /// The number of failed attempts in this minute.
    pub failed: u64,
    /// The number of messages that became dead letters in this minute.
    pub dead: u64,
    /// Whether the process could not reach its database during the whole minute. Only the outbox's sample says so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_outage: bool,
}

impl Sample {
    /// Returns the current [`minute`](Self::minute).
    #[must_use]
    pub fn current_minute() -> u64 {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs()
            / 60
    }

    /// Returns the first of the 60 minutes that end with the current one.
    #[must_use]
    pub fn first_minute_of_last_hour() -> u64 {
        Self::current_minute().saturating_sub(59)
    }
}

/// The calls of one handler that have ended in one process during ten minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HandlerSample {
    /// The name of the handler's consumer.
    pub consumer: String,
    /// The name of the handler's function.
    pub handler: String,
    /// The first of the ten minutes, in minutes since 1970, by the process's clock.
    pub minute: u64,
    /// The number of calls. A batch is one call. A copy that the inbox has dropped is none.
    pub calls: u64,
    /// The number of calls that have failed. A requested delay, a cancellation and a stop are no failures.
    pub failures: u64,
    /// The sum of the calls' durations, including their transactions and layers.
    #[serde(with = "serde_time")]
    pub total: Duration,
    /// The duration of the longest call. The calls of a shared transaction count with their mean.
    #[serde(with = "serde_time")]
    pub longest: Duration,
}
