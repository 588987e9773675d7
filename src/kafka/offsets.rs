//! Finds the records that a consumer group has missed, by comparing its offsets with those of the last checkpoint.

use std::collections::BTreeMap;

use outbox_core::internal::counted;
use serde::{Deserialize, Serialize};

/// The offsets of each topic and partition.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Offsets(pub(super) BTreeMap<String, BTreeMap<i32, Partition>>);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Partition {
    /// The first record that Kafka still has.
    pub(super) start: u64,
    /// The next record of the group.
    pub(super) committed: Option<u64>,
    /// Another program has committed that offset.
    #[serde(skip)]
    pub(super) is_foreign: bool,
    /// The high watermark.
    pub(super) end: u64,
}

impl Partition {
    fn next(self) -> u64 {
        self.committed.unwrap_or(0).max(self.start)
    }

    /// Without an earlier observation, a group without an offset has missed nothing.
    fn loss(self, then: Option<Self>) -> Option<String> {
        let read = self.committed.max(then.map(|it| {
            if self.committed.is_some() {
                it.start
            } else {
                it.next()
            }
        }))?;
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
    fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.0.values().flat_map(BTreeMap::values)
    }

    pub(super) fn has_committed(&self) -> bool {
        self.partitions().any(|it| it.committed.is_some())
    }

    /// Counts the records after the committed offsets.
    pub(super) fn pending(&self) -> u64 {
        self.partitions()
            .map(|it| it.end.saturating_sub(it.next()))
            .sum()
    }

    /// Returns the next checkpoint, and the loss since the last one. A partition that cannot be read now stays in the checkpoint.
    pub(super) fn compare(self, checkpoint: Option<&str>) -> (Option<String>, Option<String>) {
        let mut known: Self = checkpoint
            .and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default();
        let mut losses = Vec::new();
        for (topic, partitions) in self.0 {
            let known = known.0.entry(topic.clone()).or_default();
            for (id, now) in partitions {
                losses.extend(
                    now.loss(known.insert(id, now))
                        .map(|loss| format!("in partition {id} of topic `{topic}`, {loss}")),
                );
            }
        }
        let loss = losses.first().map(|first| match losses.len() {
            1 => first.clone(),
            all => format!("{first}; {all} partitions have a loss"),
        });
        (serde_json::to_string(&known).ok(), loss)
    }

    /// The topic, the partition and the next offset of each partition with unread records.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (String, i32, u64)> {
        self.0.iter().flat_map(|(topic, all)| {
            all.iter()
                .filter(|(_, it)| it.next() < it.end)
                .map(|(id, it)| (topic.clone(), *id, it.next()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_loss_is_found_once() {
        let at = |(start, committed, end)| Partition {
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
            Partition {
                is_foreign: true,
                ..at((0, Some(to), 9))
            }
            .loss(Some(at((0, Some(5), 9))))
        };
        assert!(moved(8).is_some() && moved(2).is_none());
    }
}
