//! This module finds the records that a consumer group has missed, by comparing the group's offsets with those that
//! the previous check saw.

use std::collections::BTreeMap;

use outbox_core::internal::counted;
use serde::{Deserialize, Serialize};

/// The offsets of each topic and partition.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Offsets(pub(super) BTreeMap<String, BTreeMap<i32, PartitionOffsets>>);

/// The offsets of one partition, as one consumer group sees them.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct PartitionOffsets {
    /// The first record that Kafka still has.
    pub(super) start: u64,
    /// The group's committed offset, which is the next record that the group reads.
    pub(super) committed: Option<u64>,
    /// Whether another program has committed the group's offset.
    #[serde(skip)]
    pub(super) is_foreign: bool,
    /// The high watermark, which is the offset after the last record that consumers can read.
    pub(super) end: u64,
}

/// The first record of a partition that the group has not read.
#[derive(PartialEq, Eq, Hash, Clone)]
pub(super) struct UnreadRecord {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) offset: u64,
}

impl PartitionOffsets {
    /// Returns the offset at which the group continues.
    pub(super) fn next(self) -> u64 {
        self.committed.unwrap_or(0).max(self.start)
    }

    /// Describes the loss since the earlier observation `then`, if there is a loss. A group that has neither an offset
    /// nor an earlier observation is new, and has missed nothing.
    fn loss(self, then: Option<Self>) -> Option<String> {
        // Records below this offset were read, or were already missing at the earlier observation.
        let accounted_for = then.map(|then| {
            if self.committed.is_some() {
                then.start
            } else {
                then.next()
            }
        });
        let read = self.committed.max(accounted_for)?;
        if self.start > read {
            return Some(format!(
                "Kafka has deleted {} that the group had not committed",
                counted(self.start - read, "record")
            ));
        }
        let then = then?;
        if self.end < then.end {
            Some(format!(
                "the end has moved back from offset {} to {}",
                then.end, self.end
            ))
        } else if self.is_foreign && self.next() > then.next() {
            Some(format!(
                "another program has moved the group's offset from {} to {}",
                then.next(),
                self.next()
            ))
        } else {
            // Kafka deletes the offsets together with their topic, and after a long stop.
            let has_unread = self.end > then.next();
            (then.committed.is_some() && self.committed.is_none() && has_unread)
                .then(|| "Kafka no longer has the group's offset".to_owned())
        }
    }
}

impl Offsets {
    fn partitions(&self) -> impl Iterator<Item = &PartitionOffsets> {
        self.0.values().flat_map(BTreeMap::values)
    }

    pub(super) fn has_committed(&self) -> bool {
        self.partitions()
            .any(|partition| partition.committed.is_some())
    }

    /// Counts the records after the committed offsets.
    pub(super) fn pending(&self) -> u64 {
        self.partitions()
            .map(|partition| partition.end.saturating_sub(partition.next()))
            .sum()
    }

    /// Returns whether the group has no offsets, and would read records from the beginning of its topics.
    pub(super) fn reads_from_beginning(&self) -> bool {
        !self.has_committed() && self.pending() > 0
    }

    /// Replaces these offsets of the previous check by the `current` ones, and describes the records that were lost
    /// meanwhile. A partition that cannot be read now keeps its old offsets.
    pub(super) fn advance(&mut self, current: Self) -> Option<String> {
        let mut losses = Vec::new();
        for (topic, partitions) in current.0 {
            let known = self.0.entry(topic.clone()).or_default();
            for (id, now) in partitions {
                let then = known.insert(id, now);
                if let Some(loss) = now.loss(then) {
                    losses.push(format!("in partition {id} of topic `{topic}`, {loss}"));
                }
            }
        }
        losses.first().map(|first| match losses.len() {
            1 => first.clone(),
            all => format!("{first}; {all} partitions have a loss"),
        })
    }

    /// Returns the first unread record of each partition that has unread records.
    pub(super) fn unread(&self) -> impl Iterator<Item = UnreadRecord> {
        self.0.iter().flat_map(|(topic, all)| {
            all.iter()
                .filter(|(_, partition)| partition.next() < partition.end)
                .map(|(id, partition)| UnreadRecord {
                    topic: topic.clone(),
                    partition: *id,
                    offset: partition.next(),
                })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_loss_is_found_once() {
        let at = |(start, committed, end)| PartitionOffsets {
            start,
            committed,
            is_foreign: false,
            end,
        };
        for (then, now, expected) in [
            ((0, Some(5), 9), (7, Some(8), 20), None),
            ((0, Some(5), 9), (7, Some(5), 20), Some("2 records")),
            ((0, None, 0), (18, None, 20), Some("18 records")),
            ((0, Some(5), 9), (0, Some(5), 3), Some("from offset 9 to 3")),
            ((0, Some(5), 9), (0, None, 20), Some("no longer has")),
        ] {
            let loss = at(now).loss(Some(at(then)));
            assert_eq!(loss.is_some(), expected.is_some(), "{now:?}");
            assert!(
                loss.unwrap_or_default()
                    .contains(expected.unwrap_or_default())
            );
            assert_eq!(at(now).loss(Some(at(now))), None);
        }
        assert_eq!(at((18, None, 20)).loss(None), None, "a new consumer");
        let moved = |to| {
            PartitionOffsets {
                is_foreign: true,
                ..at((0, Some(to), 9))
            }
            .loss(Some(at((0, Some(5), 9))))
        };
        assert!(moved(8).is_some() && moved(2).is_none());
    }
}
