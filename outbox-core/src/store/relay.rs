//! Defines the store's part of the relay: the store reads, deletes, holds and requeues rows, and keeps the lease.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use uuid::Uuid;

use super::{
    Store,
    held::{HeldFrom, HeldSummary, HoldMove, PassedHeld},
    lease::Lease,
    queue_writer::QueueWriter,
};
use crate::{
    broker::Publisher,
    error::{StoreError, StoreErrorKind},
    message::row::{ConfirmedRow, OutboxRow},
    policy::DeadKeyPolicy,
};

/// A set of sequence numbers of outbox rows, kept as *runs* of consecutive numbers. For example, 1, 2, 3 and 7 are the
/// runs `(1, 3)` and `(7, 7)`. The runs are sorted, and do not overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeqRuns(Vec<(i64, i64)>);

impl SeqRuns {
    /// Groups numbers into runs. The numbers must ascend.
    #[must_use]
    pub fn of(sorted: impl IntoIterator<Item = i64>) -> Self {
        Self::joined(sorted.into_iter().map(|seq| (seq, seq)))
    }

    /// Joins the runs that touch or overlap. The runs must be sorted by their first numbers.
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

    /// Returns the union with other runs, which can be in any order.
    pub(crate) fn and(self, others: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let mut all = self.0;
        all.extend(others);
        all.sort_unstable();
        Self::joined(all)
    }

    /// Returns the first and the last number of each run.
    #[must_use]
    pub fn as_slice(&self) -> &[(i64, i64)] {
        &self.0
    }
}

/// The parameters of one read of the outbox. The read returns the rows with the lowest sequence numbers above
/// `low_watermark`, except those in `exclude`.
#[derive(Debug, Clone)]
pub struct ReadQuery {
    /// The sequence number above which the read begins. No unread row can appear at or below this number, so the bound
    /// only saves time.
    pub low_watermark: i64,
    /// The sequence numbers to leave out: rows that the relay has in memory, and runs of rows that it has deleted. The
    /// query should skip these runs without scanning the old versions of deleted rows, which the database keeps for
    /// some time.
    pub exclude: SeqRuns,
    /// The most rows to return.
    pub limit: u32,
    /// The most bytes of payloads to return. The first row is returned even if it is larger.
    pub max_bytes: usize,
    /// `true` if the relay may have dropped rows from its memory that [`received`](RelayStore::received) returned, for
    /// example after an error. The store does not return these rows again. So `received` returns `None`, and the relay
    /// reads the table, until a read finds no rows.
    pub all: bool,
}

/// The state of a proof that no new row can appear in the outbox at or below a sequence number. A transaction that
/// commits late can add a row with a low number. So reads may skip low numbers only after this proof.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatermarkProbe {
    /// The highest sequence number that the database had assigned when the proof began. The low watermark can rise to
    /// this number when the proof has passed.
    pub candidate: i64,
    /// A transaction id that the database assigned after `candidate` was read. Transactions with higher ids cannot
    /// insert a row at or below `candidate`.
    pub marker: i64,
    /// `true` if every transaction up to the marker has ended. No new row can then appear at or below `candidate`.
    pub passed: bool,
}

/// Reads the outbox for a relay, and moves events that cannot be published now to the held table.
///
/// Methods that take a [`Lease`] are fenced: they begin by renewing it in their own transaction and
/// fail with [`StoreErrorKind::Fenced`](crate::error::StoreErrorKind::Fenced), changing nothing, if
/// it is no longer held.
#[async_trait]
pub trait RelayStore: Store {
    /// Reads rows of the outbox in the order of their sequence numbers. The read is one statement, sees one snapshot,
    /// and takes no lock.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn read(&self, target: &str, query: &ReadQuery) -> Result<Vec<OutboxRow>, StoreError>;

    /// Returns new rows that the database has pushed to this process through PostgreSQL's logical replication, in
    /// commit order: at most `limit` rows and `max_bytes` of payload. A first row that is larger is returned alone.
    /// `None` if the relay must [`read`](Self::read) the outbox.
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

    /// Returns the time between two reads while another process commits events without a notification. The time can vary,
    /// because all polls of a process share one rate limit.
    fn poll_interval(&self, target: &str) -> Duration;

    /// Returns a writer if `publisher` belongs to the broker in this store's database. The relay then uses the writer in place
    /// of `publisher` and [`delete_confirmed`](Self::delete_confirmed).
    fn queue_writer(
        &self,
        target: &str,
        publisher: &dyn Publisher,
    ) -> Option<Arc<dyn QueueWriter>> {
        let _ = (target, publisher);
        None
    }

    /// Deletes rows that the broker has confirmed, by sequence number and id. Returns how many of them were still in
    /// the outbox. This method does not check the lease, because any relay may delete a row that the broker has
    /// confirmed.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn delete_confirmed(
        &self,
        target: &str,
        rows: &[ConfirmedRow],
    ) -> Result<u64, StoreError>;

    /// Moves rows from the outbox to the held table, all or none. The same transaction first renews `lease`, so only
    /// the leader can move rows.
    ///
    /// The rows keep their sequence numbers, so that later rows of their ordering keys wait for them. A dead row keeps
    /// its number only if `on_dead_event` is `Block`.
    ///
    /// # Errors
    ///
    /// The lease is lost, or a row is missing. Nothing was moved.
    async fn hold(
        &self,
        lease: &Lease,
        moves: &[HoldMove],
        on_dead_event: DeadKeyPolicy,
    ) -> Result<(), StoreError>;

    /// Moves held rows back to the outbox, all or none. The same transaction first renews `lease`, so only the leader
    /// can move rows.
    ///
    /// A row gets its old sequence number back. It gets a new number if it has not kept the old one, or if the database
    /// has reused the old number. A scheduled row is skipped if it is missing, is no longer due, or is locked by
    /// another transaction.
    ///
    /// # Errors
    ///
    /// The lease is lost, or a row is missing. Nothing was moved.
    async fn requeue(&self, lease: &Lease, rows: &[HeldSummary]) -> Result<(), StoreError>;

    /// Returns up to `limit` retrying and scheduled rows that are due. Leaves out the subjects in `except`, and scheduled rows
    /// that another transaction has locked.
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

    /// Returns up to `limit` held rows that have kept their sequence number, in their order from the position `from`
    /// on. One call returns either rows with a key or rows without one.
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

    /// Returns, for each of these ordering keys, the lowest sequence number among its held rows. Events of the key with
    /// a higher number must wait. A key is left out if none of its held rows has kept a sequence number.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn lowest_held(
        &self,
        target: &str,
        keys: &[&str],
    ) -> Result<Vec<(String, i64)>, StoreError>;

    /// Returns those of the outbox's rows `seqs` that can pass all earlier held rows of their keys. A row passes the rows of
    /// another service that has a dead row of the key, and the blocked rows with one of `subjects`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn passing(
        &self,
        target: &str,
        seqs: &[i64],
        subjects: &[String],
    ) -> Result<Vec<i64>, StoreError>;

    /// Returns up to `limit` held rows of `key` whose sequence numbers are above `seq`, in their order. Leaves out the
    /// `passed` rows.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn held_behind(
        &self,
        target: &str,
        key: &str,
        seq: i64,
        passed: &PassedHeld,
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError>;

    /// Returns the time until the next retrying or scheduled row is due. The time is zero if a row is due now.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn next_due(&self, target: &str) -> Result<Option<Duration>, StoreError>;

    /// Begins or continues the proof of a low watermark, which is a sequence number at or below which no new row can
    /// appear. `last` is the result of the previous call. Returns `None` if the database offers no proof.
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

    /// Acquires the lease of `target` if it is free or has expired, and returns whether it was acquired.
    ///
    /// A lease that expires more than twice its own length from now also counts as expired, because the database's clock must
    /// have been set back.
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
    /// [`StoreErrorKind::Fenced`] if the lease is lost.
    async fn renew(&self, lease: &Lease) -> Result<(), StoreError>;

    /// Releases the lease at once. Releasing a lease that is already lost is no error.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn release(&self, lease: &Lease) -> Result<(), StoreError>;

    /// Moves confirmed rows to the table of confirmed events, by sequence number and id, instead of deleting them as
    /// [`delete_confirmed`](super::RelayStore::delete_confirmed) does. The relay can then publish them again if the
    /// broker loses them. Returns how many rows were still in the outbox. This method does not check the lease.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the rows are still in the outbox, unless a commit's outcome is unknown.
    async fn keep(&self, target: &str, rows: &[ConfirmedRow]) -> Result<u64, StoreError> {
        let _ = (target, rows);
        let message = "this store cannot keep confirmed events: remove `keep_confirmed` from the relay's options";
        Err(StoreError::new(
            StoreErrorKind::Configuration,
            "keep confirmed events",
            message,
        ))
    }

    /// Deletes up to `limit` confirmed events of a stream that have been kept for longer than `age`. Returns the number
    /// of deleted events.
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

    /// Returns the names of the broker's streams for which `keep` has saved confirmed events.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    async fn kept_streams(&self, target: &str) -> Result<Vec<String>, StoreError> {
        let _ = target;
        Ok(Vec::new())
    }

    /// Finds the last event that `keep` has saved for `stream` at or below the stream's sequence `up_to`. Returns the
    /// event's sequence in the stream, and its message id.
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

    /// Moves up to `limit` events that `keep` has saved back to the outbox, because `stream` has lost them. Takes the
    /// events in the stream's order, beginning at the stream's sequence `from`. Returns how many events were moved.
    ///
    /// The events get their old positions in the outbox, as in [`requeue`](super::RelayStore::requeue). The same
    /// transaction first renews `lease`.
    ///
    /// # Errors
    ///
    /// The lease is lost. Nothing was moved.
    async fn return_kept(
        &self,
        lease: &Lease,
        stream: &str,
        from: u64,
        limit: u32,
    ) -> Result<Vec<(Uuid, u64)>, StoreError> {
        let _ = (lease, stream, from, limit);
        Ok(Vec::new())
    }

    /// Keeps a notice for the health report of this process.
    #[doc(hidden)]
    fn add_notice(&self, notice: crate::problem::Problem) {
        let _ = notice;
    }
}
