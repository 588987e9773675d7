//! The part of a dialect that serves the broker in the database.

use std::collections::BTreeSet;

use outbox_macros::sql;

use crate::db::{dialect::fragment::Fragment, tables::Table};

/// The SQL of the stream and the queues.
pub(crate) trait QueueSql {
    /// Returns whether the database can run the short path, which stores, fetches or settles messages in a single
    /// statement.
    fn has_short_path(&self) -> bool {
        false
    }

    /// Returns whether the look-up of a row passes each version of it that an old snapshot keeps.
    fn passes_old_versions(&self) -> bool {
        false
    }

    /// Returns the statement that locks the only row of the table `stream`, and returns its `columns`.
    fn lock_stream(&self, stream: &Table, columns: &Fragment) -> Fragment;

    /// Returns the condition for the queues whose filters may match at least one of `subjects`. With
    /// `None`, the database cannot narrow the queues down, and the caller compares the subjects for each queue.
    ///
    /// The condition can match too many queues, but never too few.
    fn may_want_subjects(&self, _subjects: &BTreeSet<&str>) -> Option<Fragment> {
        None
    }

    /// Returns the columns of the index that finds the claims of a queue by their state and their due time. A *claim*
    /// records a message that a consumer has read from its queue and has not settled.
    fn due_claims_index(&self) -> &'static str {
        "queue, state, due_at"
    }

    /// Returns the condition for a queue's claims in `state`, in the form that can use the
    /// [index of due claims](Self::due_claims_index).
    fn claims_in(&self, queue: &str, state: &'static str) -> Fragment {
        sql!("queue = ${queue} AND state = '{state}'")
    }
}
