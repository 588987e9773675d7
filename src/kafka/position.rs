//! This module defines the offsets that the database commits together with a group's records.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use rdkafka::{Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};

/// The precision of a position's time. An idle consumer writes its position once in this time.
const PRECISION: Duration = Duration::from_mins(10);

/// The next offset in each partition, as the database knows it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct GroupPosition {
    /// The end of the period in which the position was taken, in seconds since 1970.
    pub(super) at: u64,
    offsets: BTreeMap<String, BTreeMap<i32, u64>>,
}

impl GroupPosition {
    pub(super) fn parse(json: Option<&str>) -> Option<Self> {
        serde_json::from_str(json?).ok()
    }

    pub(super) fn get(&self, topic: &str, partition: i32) -> Option<u64> {
        self.offsets.get(topic)?.get(&partition).copied()
    }

    pub(super) fn set(&mut self, topic: &str, partition: i32, offset: u64) {
        self.offsets
            .entry(topic.to_owned())
            .or_default()
            .insert(partition, offset);
    }

    /// Returns the JSON of this position, after the client has read up to `reached`.
    pub(super) fn to_json(&self, reached: &TopicPartitionList) -> Option<String> {
        let mut position = self.clone();
        for partition in reached.elements() {
            if let Offset::Offset(offset) = partition.offset() {
                position.set(
                    partition.topic(),
                    partition.partition(),
                    offset.try_into().ok()?,
                );
            }
        }
        position.at = UNIX_EPOCH
            .elapsed()
            .ok()?
            .as_secs()
            .next_multiple_of(PRECISION.as_secs());
        serde_json::to_string(&position).ok()
    }
}
