//! The low watermarks of a queue. Below them, its indexes have only deleted rows.
//!
//! While an old snapshot needs deleted rows, PostgreSQL and MySQL keep them in their indexes. A recurring statement that
//! began at the start of an index would read more of them each time.
//!
//! The watermarks are in the queue's row. So a crash that brings deleted rows back also lowers the watermarks.

use std::time::Duration;

use outbox_core::error::StoreError;

use super::consumer_queue::Queue;
use crate::db::{Db, clock::duration_micros};

const MOVE: &str = "move the low watermark of a queue";
/// Behind a message that stays, `due_at` moves after so many later messages.
const STEP: i64 = 1000;
/// A claim can become visible so long after the time that it has.
const LATE_COMMIT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Watermark {
    /// No message and no claim has a lower number.
    pub(crate) seq: i64,
    /// No claim is due earlier. In microseconds since 1970.
    pub(crate) due_at: i64,
}

/// The expression for a queue's [`Watermark::seq`]. Its parameter is the queue's name.
pub(crate) fn low_seq(store: &Db) -> String {
    format!(
        "(SELECT low_seq FROM {} WHERE name = ?)",
        store.tables().queue
    )
}

/// The same for [`Watermark::due_at`].
pub(crate) fn low_due_at(store: &Db) -> String {
    format!(
        "(SELECT low_due_at FROM {} WHERE name = ?)",
        store.tables().queue
    )
}

impl Watermark {
    /// The watermark that should replace this one, from what a query has found at the time `now`.
    pub(crate) fn next(
        self,
        first_seq: i64,
        delivered_seq: i64,
        first_due: Option<i64>,
        now: i64,
    ) -> Option<Self> {
        let margin = duration_micros(LATE_COMMIT);
        let next = Self {
            seq: first_seq,
            due_at: first_due.unwrap_or(i64::MAX).min(now - margin),
        };
        // A message that stays for long keeps `seq` low, and must not keep `due_at` low.
        let is_pinned = delivered_seq - self.seq >= STEP && next.due_at - self.due_at > 4 * margin;
        (next.seq > self.seq || is_pinned || next.due_at < self.due_at).then_some(next)
    }

    /// Replaces `old`, unless the queue was created again, or another process was first.
    pub(crate) async fn store(self, queue: &Queue, old: Self) -> Result<(), StoreError> {
        let (store, time) = (&queue.store, queue.store.time_parameter());
        let sql = format!(
            "UPDATE {} SET low_seq = ?, low_due_at = {time} WHERE name = ? AND low_seq = ? AND delivered_seq >= ?",
            store.tables().queue
        );
        let values = vec![
            self.seq.into(),
            self.due_at.into(),
            queue.name.as_ref().into(),
            old.seq.into(),
            (self.seq - 1).into(),
        ];
        store.execute(MOVE, store.sql(&sql, values)).await.map(drop)
    }
}
