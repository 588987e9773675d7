//! States when each step of the engine is due.
//!
//! A step is a statement, such as a read or a deletion. Each `*_due` function returns when its step should start, or
//! `None` while the step cannot start. The engine uses the same function to start the step and to compute its sleep.
//! With two separate conditions, a mismatch would make the engine spin or stall.

use std::time::Duration;

use tokio::time::Instant;

use super::{BROKER_POLL, Engine, EngineMode, running::StatementKind};
use crate::store::RelayStore;

/// The shortest sleep. It keeps a deadline in the past from becoming a busy loop.
const MIN_SLEEP: Duration = Duration::from_millis(1);

pub(super) fn is_due(deadline: Option<Instant>, now: Instant) -> bool {
    deadline.is_some_and(|deadline| deadline <= now)
}

impl<S: RelayStore> Engine<S> {
    /// Returns when the engine must wake next, which is the earliest deadline of its steps. `watermark_probe_due` is
    /// left out: that query only speeds up reads, so it runs when other work wakes the engine.
    pub(super) fn next_wake(&self, now: Instant) -> Instant {
        let deadlines = [
            self.renewal_due(),
            self.deletion_due(),
            self.search_due(now),
            self.read_due(now),
            self.pruning_due(),
            self.store_retry_at,
            self.slow_start.ends_at(),
            self.sending_due(now),
        ];
        let earliest = deadlines
            .into_iter()
            .flatten()
            .fold(self.publish_until(), Instant::min);
        earliest.max(now + MIN_SLEEP)
    }

    /// Returns the time at which the engine gives up a lease that it could not renew. The last fifth of the lease is a margin,
    /// so that no publish outlives the lease.
    pub(super) fn publish_until(&self) -> Instant {
        self.lease_until - self.lease.length / 5
    }

    /// The lease is renewed after a third of its duration, which leaves time to retry a failed renewal.
    pub(super) fn renewal_due(&self) -> Option<Instant> {
        let can_start = self.can_start(StatementKind::Renewal);
        can_start.then(|| self.lease_until - self.lease.length * 2 / 3)
    }

    pub(super) fn deletion_due(&self) -> Option<Instant> {
        let can_start =
            self.can_start(StatementKind::Deletion) && self.scheduler.confirmed_len() > 0;
        can_start.then_some(self.next_deletion_at)
    }

    /// No search for held rows starts while the broker is down, because it would find the same rows again and again.
    pub(super) fn search_due(&self, now: Instant) -> Option<Instant> {
        if !self.can_start(StatementKind::Search)
            || !self.wants_more_rows()
            || self.broker_down_since.is_some()
        {
            return None;
        }
        self.requeuer.search_due(now)
    }

    pub(super) fn read_due(&self, now: Instant) -> Option<Instant> {
        if !self.can_start(StatementKind::ReadOrMove) || !self.wants_more_rows() {
            return None;
        }
        // In the mode `OneBatch`, the engine reads only once. That read waits for the search in `outbox_held`, so that
        // the batch includes the held rows that are due.
        if self.mode == EngineMode::OneBatch && self.running.contains(StatementKind::Search) {
            return None;
        }
        if self.requeuer.has_chosen() {
            return Some(now);
        }
        Some(self.poll_timer.next_read_at())
    }

    pub(super) fn watermark_probe_due(&self) -> Option<Instant> {
        let can_start = self.can_start(StatementKind::WatermarkProbe)
            && !self.stopping
            && self.skipped.wants_proof();
        can_start.then_some(self.next_watermark_probe_at)
    }

    /// Returns when old rows are next deleted from `outbox_confirmed`. This step first asks the broker whether it has
    /// lost events, so the step waits while the broker is down.
    pub(super) fn pruning_due(&self) -> Option<Instant> {
        let can_start = self.keeps_confirmed()
            && self.can_start(StatementKind::Pruning)
            && !self.stopping
            && self.broker_down_since.is_none();
        can_start.then_some(self.next_pruning_at)
    }

    /// Returns when paused sending may resume: at the next check of a lost connection, or when a circuit becomes half-open.
    fn sending_due(&self, now: Instant) -> Option<Instant> {
        match self.broker_down_since {
            Some(_) => Some(now + BROKER_POLL),
            None => self.scheduler.circuits.next_canary_at(),
        }
    }

    /// Returns whether no statement of this kind runs, and the engine is not backing off after a failed statement.
    pub(super) fn can_start(&self, kind: StatementKind) -> bool {
        self.store_retry_at.is_none() && !self.running.contains(kind)
    }

    /// Returns whether the engine takes more rows into memory now.
    pub(super) fn wants_more_rows(&self) -> bool {
        let has_read_its_batch = self.mode == EngineMode::OneBatch && self.reads > 0;
        !self.stopping && !has_read_its_batch && self.has_room()
    }
}
