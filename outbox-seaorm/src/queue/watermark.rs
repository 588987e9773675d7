//! Maintains the low watermarks of a queue. They are a message number and a due time, below which the queue's indexes
//! have only deleted rows. Queries start at the watermarks, and so skip those rows.
//!
//! While a long transaction can still see deleted rows, PostgreSQL and MySQL keep them in their indexes. A recurring
//! statement that began at the start of an index would read more of them each time.
//!
//! The watermarks are in the queue's row. So a crash that brings deleted rows back also lowers the watermarks.

use std::time::Duration;

use outbox_core::error::StoreError;
use sea_orm::Statement;

use super::consumer_queue::Queue;
use crate::db::{
    clock::duration_micros,
    dialect::{Fragment, sql},
};

const MOVE: &str = "move the low watermark of a queue";
/// The watermarks are normally written when [`Watermark::seq`] can rise, which an unsettled old message prevents. Once
/// this many messages from `seq` on have been claimed, [`Watermark::due_at`] is raised even though `seq` stays.
const PINNED_AFTER: i64 = 1000;
/// The longest time from the due time of a claim to its commit. The watermark `due_at` lags by this margin, so that it
/// does not pass a claim that is not yet visible.
const LATE_COMMIT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Watermark {
    /// No message and no claim has a lower number.
    pub(crate) seq: i64,
    /// No claim is due before this time, which is in microseconds since 1970.
    pub(crate) due_at: i64,
}

/// Returns the SQL after `FROM` that finds the queue's row in its table.
pub(crate) fn look_up(queue: &Queue) -> Fragment {
    sql!("{queue.store.tables().queue} WHERE name = ${queue.name}")
}

/// Builds a query that uses [`own_row`] or [`low_seq`].
///
/// Each batch of messages writes a version of the queue's row. If a look-up passes old versions, all uses share one look-up.
pub(crate) fn query(queue: &Queue, mut query: Fragment) -> Statement {
    if queue.store.dialect().passes_old_versions() {
        // The test kit recognises a read by its first word.
        query = sql!(
            "SELECT * FROM (WITH own_row AS (SELECT * FROM {look_up(queue)}) {query}) AS result"
        );
    }
    queue.store.statement(query)
}

/// Returns the SQL after `FROM` that selects the queue's row in a [`query`].
pub(crate) fn own_row(queue: &Queue) -> Fragment {
    if queue.store.dialect().passes_old_versions() {
        return sql!("own_row");
    }
    look_up(queue)
}

/// Returns the expression for the queue's [`Watermark::seq`] in a [`query`].
pub(crate) fn low_seq(queue: &Queue) -> Fragment {
    sql!("(SELECT low_seq FROM {own_row(queue)})")
}

impl Watermark {
    /// Returns the watermark that should replace this one, or `None` if an update is not worth its write.
    ///
    /// The arguments come from one query at the database's time `now`: the number of the queue's first message, the
    /// number of its last claimed message, and the earliest due time of a claim. Times are in microseconds since 1970.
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
        // A message that stays unsettled for long keeps `seq` from rising. `due_at` must still move, or each fetch
        // would scan more deleted claims.
        let is_pinned =
            delivered_seq - self.seq >= PINNED_AFTER && next.due_at - self.due_at > 4 * margin;
        (next.seq > self.seq || is_pinned || next.due_at < self.due_at).then_some(next)
    }

    /// Writes this watermark, unless the queue was created again or another process has already replaced `old`.
    pub(crate) async fn store(self, queue: &Queue, old: Self) -> Result<(), StoreError> {
        let store = &queue.store;
        let time = store.time_at(self.due_at);
        let sql = sql!(
            "UPDATE {store.tables().queue} SET low_seq = ${self.seq}, low_due_at = {time} \
             WHERE name = ${queue.name} AND low_seq = ${old.seq} AND delivered_seq >= ${self.seq - 1}"
        );
        store.execute(MOVE, store.statement(sql)).await.map(drop)
    }
}
