//! This module keeps the backlogs and failures of the last hour, per minute. Heartbeats carry these samples to the
//! database.

use std::collections::{BTreeMap, HashMap};

use crate::{consumer::Totals, store::Sample};

#[derive(Debug, Default)]
pub(super) struct Samples {
    /// The samples by minute and consumer. The outbox's samples have no consumer.
    by_minute: BTreeMap<(u64, Option<String>), Sample>,
    /// The totals of each consumer at the last call of `record_totals`.
    counted: HashMap<String, Totals>,
    /// The latest minute in which the database was reachable.
    reachable_in: u64,
}

impl Samples {
    /// Records a backlog of a consumer, or of the outbox. Each minute keeps its largest backlog.
    pub(super) fn record_backlog(&mut self, consumer: Option<&str>, pending: u64) {
        if pending > 0 {
            let sample = self.current(consumer);
            sample.pending = sample.pending.max(pending);
        }
    }

    /// Records that the database is reachable, so that the backlogs of this minute are measured.
    pub(super) fn record_reachable(&mut self) {
        self.reachable_in = Sample::current_minute();
        if let Some(sample) = self.by_minute.get_mut(&(self.reachable_in, None)) {
            sample.is_outage = false;
        }
    }

    /// Records that the database is unreachable, unless it was reachable earlier in this minute.
    pub(super) fn record_outage(&mut self) {
        if self.reachable_in != Sample::current_minute() {
            self.current(None).is_outage = true;
        }
    }

    /// Adds the failures and dead letters since the consumer's previous totals to the current minute.
    pub(super) fn record_totals(&mut self, consumer: &str, totals: Totals) {
        let before = self
            .counted
            .insert(consumer.to_owned(), totals)
            .unwrap_or_default();
        let failed = totals.failed.saturating_sub(before.failed);
        let dead = totals.dead.saturating_sub(before.dead);
        if failed + dead > 0 {
            let sample = self.current(Some(consumer));
            sample.failed += failed;
            sample.dead += dead;
        }
    }

    /// Forgets the samples that are older than an hour, and returns the others.
    pub(super) fn last_hour(&mut self) -> Vec<Sample> {
        let first = Sample::first_minute_of_last_hour();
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
