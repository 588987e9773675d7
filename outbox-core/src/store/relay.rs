//! The store's part of the relay: rows that leave the outbox, and rows that are held.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use uuid::Uuid;

use super::{
    Store,
    held::{HeldFrom, HeldSummary, HoldMove},
    lease::Lease,
    queue_writer::QueueWriter,
};
use crate::{
    broker::Publisher,
    error::{StoreError, StoreErrorKind},
    message::row::{OutboxRow, Settled},
    policy::DeadKeyPolicy,
};

/// Sorted, disjoint, inclusive runs of sequence numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeqRuns(Vec<(i64, i64)>);

impl SeqRuns {
    /// The runs of `sorted`, which must ascend.
    #[must_use]
    pub fn of(sorted: impl IntoIterator<Item = i64>) -> Self {
        Self::joined(sorted.into_iter().map(|seq| (seq, seq)))
    }

    /// Runs that ascend, those that touch or overlap joined into one.
    fn joined(sorted: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let mut runs: Vec<(i64, i64)> = Vec::new();
        for (first, last) in sorted {
            match runs.last_mut() {
                Some((_, end)) if end.saturating_add(1) >= first => *end = last.max(*end),
                _ => runs.push((first, last)),
            }
        }
        Self(runs)
    }

    /// These and other runs of numbers, in any order.
    pub(crate) fn and(self, others: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let mut all = self.0;
        all.extend(others);
        all.sort_unstable();
        Self::joined(all)
    }

    /// The runs as inclusive pairs.
    #[must_use]
    pub fn as_slice(&self) -> &[(i64, i64)] {
        &self.0
    }
}

/// A read of the relay: the lowest rows above the low watermark that are not excluded.
#[derive(Debug, Clone)]
pub struct ReadQuery {
    /// Only rows above this number. A bound for speed, proved to lie below every row to come.
    pub low_watermark: i64,
    /// Numbers that are left out: rows that the relay has in memory, and long runs of those that it
    /// has deleted, which are best passed over without looking at what is left of them.
    pub exclude: SeqRuns,
    /// At most this many rows.
    pub limit: u32,
    /// Stop before the payloads exceed this many bytes; at least one row is returned.
    pub max_bytes: usize,
    /// `true` if the relay may have lost rows that [`received`](RelayStore::received) returned, for example after an error.
    /// `received` then returns `None` until a read finds no rows.
    pub all: bool,
}

/// A step of proving that no row at or below a number can appear any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatermarkProbe {
    /// The highest number handed out when the probe was made.
    pub candidate: i64,
    /// A transaction id taken afterwards.
    pub marker: i64,
    /// Whether every transaction up to the marker has ended by now.
    pub passed: bool,
}

/// Reads the outbox for a relay, and moves events that cannot be published now to the held table.
///
/// Methods that take a [`Lease`] are fenced: they begin by renewing it in their own transaction and
/// fail with [`StoreErrorKind::Fenced`](crate::error::StoreErrorKind::Fenced), changing nothing, if
/// it is no longer held.
#[async_trait]
pub trait RelayStore: Store {
    /// Reads rows in the order of their numbers: one statement, one snapshot, no lock.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn read(&self, target: &str, query: &ReadQuery) -> Result<Vec<OutboxRow>, StoreError>;

    /// Returns rows that the database has sent to the store, in commit order: at most `limit` rows and `max_bytes` of payload.
    /// A first row that is larger is returned alone. `None` if the relay must [`read`](Self::read) the outbox.
    ///
    /// The store starts to return rows after a `read` has found no rows. It never returns a row that a `read` has returned,
    /// or a row that other transactions cannot see yet. The relay still calls `read` every few seconds.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn received(
        &self,
        target: &str,
        limit: u32,
        max_bytes: usize,
    ) -> Result<Option<Vec<OutboxRow>>, StoreError> {
        let _ = (target, limit, max_bytes);
        Ok(None)
    }

    /// The time between two reads while another process commits events without a notification. The polls of a process share a rate.
    fn poll_interval(&self, target: &str) -> Duration;

    /// Replaces `publisher` and [`settle`](Self::settle), if `publisher` belongs to the broker in this store's database.
    fn queue_writer(
        &self,
        target: &str,
        publisher: &dyn Publisher,
    ) -> Option<Arc<dyn QueueWriter>> {
        let _ = (target, publisher);
        None
    }

    /// Deletes acknowledged rows, by number and id. Not fenced: what the broker has acknowledged
    /// may be deleted by anybody. Returns how many there were.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn settle(&self, target: &str, rows: &[Settled]) -> Result<u64, StoreError>;

    /// Moves rows from the outbox to the held table, all or none. They keep their numbers, by which later rows of their
    /// keys wait for them. Dead rows lose theirs, unless the policy is `Block`. Fenced.
    ///
    /// # Errors
    ///
    /// Fenced; or a row was gone, and nothing was moved.
    async fn hold(
        &self,
        lease: &Lease,
        moves: &[HoldMove],
        on_dead_event: DeadKeyPolicy,
    ) -> Result<(), StoreError>;

    /// Moves held rows back to the outbox, all or none: under their old numbers, or under new ones if they have none or
    /// if the old ones were handed out again. Fenced.
    ///
    /// Skips each scheduled row that is gone, is no longer due, or is locked by another transaction.
    ///
    /// # Errors
    ///
    /// Fenced; or a row was gone, and nothing was moved.
    async fn requeue(&self, lease: &Lease, rows: &[HeldSummary]) -> Result<(), StoreError>;

    /// Up to `limit` retrying and scheduled rows that are due, except those of some subjects, and except scheduled
    /// rows that another transaction has locked.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn held_due(
        &self,
        target: &str,
        except: &[String],
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError>;

    /// Up to `limit` held rows that have a number, from a place on, in their order. Those without a key and those with one
    /// are never returned together.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn held_from(
        &self,
        target: &str,
        from: &HeldFrom,
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError>;

    /// The lowest held number of each of these keys that has one.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn lowest_held(
        &self,
        target: &str,
        keys: &[&str],
    ) -> Result<Vec<(String, i64)>, StoreError>;

    /// How long until the next held row (retrying, scheduled) is due; zero if one is now.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn next_due(&self, target: &str) -> Result<Option<Duration>, StoreError>;

    /// One step of proving a low watermark, given the last step's result; `None` where the database offers
    /// no proof.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn probe_watermark(
        &self,
        target: &str,
        last: Option<WatermarkProbe>,
    ) -> Result<Option<WatermarkProbe>, StoreError> {
        let _ = (target, last);
        Ok(None)
    }

    /// Takes the lease of `target` if it is free, ran out, or lies further ahead than twice its own
    /// length (a clock was set back). Returns whether it did.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn acquire(
        &self,
        target: &str,
        owner: Uuid,
        length: Duration,
    ) -> Result<bool, StoreError>;

    /// Renews the lease.
    ///
    /// # Errors
    ///
    /// Fenced if it was lost.
    async fn renew(&self, lease: &Lease) -> Result<(), StoreError>;

    /// Gives the lease up at once. Losing it before is no error.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn release(&self, lease: &Lease) -> Result<(), StoreError>;

    /// Moves confirmed rows to the table of confirmed events, by number and id, instead of deleting them as
    /// [`settle`](super::RelayStore::settle) does. Not fenced. Returns how many there were.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the rows are still in the outbox, unless a commit's outcome is unknown.
    async fn keep(&self, target: &str, rows: &[Settled]) -> Result<u64, StoreError> {
        let _ = (target, rows);

        let message = "this store cannot keep confirmed events: remove `keep_confirmed` from the relay's options";
        Err(StoreError::new(
            StoreErrorKind::Configuration,
            "keep confirmed events",
            message,
        ))
    }

    /// Deletes up to `limit` confirmed events of a stream that have been kept for longer than `age`. Returns how
    /// many.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn prune_kept(
        &self,
        target: &str,
        stream: &str,
        age: Duration,
        limit: u32,
    ) -> Result<u64, StoreError> {
        let _ = (target, stream, age, limit);
        Ok(0)
    }

    /// The streams that confirmed the kept events.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn kept_streams(&self, target: &str) -> Result<Vec<String>, StoreError> {
        let _ = target;
        Ok(Vec::new())
    }

    /// Sequence and message id of the last kept event of a stream, up to a sequence.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn last_kept(
        &self,
        target: &str,
        stream: &str,
        up_to: u64,
    ) -> Result<Option<(u64, Uuid)>, StoreError> {
        let _ = (target, stream, up_to);
        Ok(None)
    }

    /// Moves up to `limit` kept events of a stream back to the outbox, from a sequence on, in the order of their
    /// sequences. They get their old numbers, as in [`requeue`](super::RelayStore::requeue). Fenced. Returns how many.
    ///
    /// # Errors
    ///
    /// Fenced, and nothing was moved.
    async fn return_kept(
        &self,
        lease: &Lease,
        stream: &str,
        from: u64,
        limit: u32,
    ) -> Result<u64, StoreError> {
        let _ = (lease, stream, from, limit);
        Ok(0)
    }
}
