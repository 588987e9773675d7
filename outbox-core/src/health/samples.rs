//! The backlogs and failures of the last hour, per minute. Heartbeats carry them to the database.

use std::collections::{BTreeMap, HashMap};

use crate::{consumer::Totals, store::Sample};

#[derive(Debug, Default)]
pub(super) struct Samples {
    by_minute: BTreeMap<(u64, Option<String>), Sample>,
    /// The totals of each consumer that are in the samples.
    counted: HashMap<String, Totals>,
}

impl Samples {
    pub(super) fn pending(&mut self, consumer: Option<&str>, pending: u64) {
        if pending > 0 {
            let sample = self.current(consumer);
            sample.pending = sample.pending.max(pending);
        }
    }

    pub(super) fn totals(&mut self, consumer: &str, totals: Totals) {
        let before = self.counted.insert(consumer.to_owned(), totals);
        let before = before.unwrap_or_default();
        let failed = totals.failed.saturating_sub(before.failed);
        let dead = totals.dead.saturating_sub(before.dead);
        if failed + dead > 0 {
            let sample = self.current(Some(consumer));
            sample.failed += failed;
            sample.dead += dead;
        }
    }

    pub(super) fn last_hour(&mut self) -> Vec<Sample> {
        let first = Sample::current_minute().saturating_sub(59);
        self.by_minute.retain(|(minute, _), _| *minute >= first);
        self.by_minute.values().cloned().collect()
    }

    fn current(&mut self, consumer: Option<&str>) -> &mut Sample {
        let key = (Sample::current_minute(), consumer.map(str::to_owned));
        self.by_minute.entry(key).or_insert_with_key(|key| Sample {
            minute: key.0,
            consumer: key.1.clone(),
            ..Sample::default()
        })
    }
}
