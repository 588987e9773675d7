//! Locks the stream, and finds queues and claims, on PostgreSQL.

use super::Postgres;
use crate::db::{dialect::queues::QueueSql, tables::Table};

impl QueueSql for Postgres {
    fn has_short_path(&self) -> bool {
        true
    }

    /// The UPDATE writes a new version of the row. By that version, the short path sees that its snapshot is too old.
    fn lock_stream(&self, stream: &Table, columns: &str) -> String {
        format!("UPDATE {stream} SET last_seq = last_seq WHERE singleton = 1 RETURNING {columns}")
    }

    /// As a pattern of LIKE, a queue's filter matches all its subjects and few others. The subquery hides the number of
    /// subjects from the planner, which would otherwise plan each run anew.
    fn may_want_subjects(&self) -> Option<&'static str> {
        Some(
            "EXISTS (SELECT 1 FROM unnest(string_to_array((SELECT ?), chr(10))) AS s, \
             unnest(string_to_array(subjects, chr(10))) AS f WHERE s LIKE translate(f, '*>', '%%') ESCAPE '')",
        )
    }

    /// A queue without a backlog has no claims. When the statistics say so, all indexes seem equally cheap, and the planner
    /// can choose one that matches only `queue`. The statement then reads all deleted claims. With this expression, each
    /// statement can use either this index or the primary key, and the planner has no choice between the two.
    fn due_claims_index(&self) -> &'static str {
        "(queue || ' ' || state), due_at"
    }

    fn claims_in(&self, state: &str) -> String {
        format!("queue || ' ' || state = ? || ' {state}'")
    }
}
