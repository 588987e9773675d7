//! Caches the counts of inbox rows for the throughput chart, so that an open dashboard reads only the latest rows.
//!
//! Times are the database's, in microseconds since 1970.

use std::collections::{BTreeMap, HashMap};

/// Inbox rows are counted per interval of this length, which is 10 s in microseconds.
pub(crate) const BUCKET: i64 = 10_000_000;
const MINUTE: i64 = 60_000_000;
const HOUR: i64 = 60 * MINUTE;
/// Each read overlaps the last one by this time, because a row has the time of its handler's start and becomes visible
/// only at the commit.
const LATE_COMMIT: i64 = 2 * MINUTE;

#[derive(Default)]
pub(crate) struct HandledCounts {
    read_at: i64,
    /// The number of rows, by consumer and start of the interval.
    counts: HashMap<(String, i64), u64>,
}

impl HandledCounts {
    /// Returns the time from which the next read has to count rows.
    pub(crate) fn incomplete_since(&self, now: i64) -> i64 {
        let since = (self.read_at.min(now) - LATE_COMMIT).max(now - HOUR);
        since - since % BUCKET
    }

    /// Adds the result of a read. Returns the counts of the last hour, by consumer and age in minutes.
    pub(crate) fn update(
        &mut self,
        now: i64,
        read: Vec<((String, i64), u64)>,
    ) -> BTreeMap<(String, i64), u64> {
        self.read_at = now;
        for (bucket, count) in read {
            // An interval keeps its larger count. A read has a limit on its rows, so it can count only a part of an
            // interval that an earlier read has counted completely.
            let known = self.counts.entry(bucket).or_default();
            *known = count.max(*known);
        }
        self.counts.retain(|(_, start), _| now - start < HOUR);
        let mut minutes = BTreeMap::new();
        for ((consumer, start), count) in &self.counts {
            *minutes
                .entry((consumer.clone(), (now - start) / MINUTE))
                .or_default() += count;
        }
        minutes
    }
}
