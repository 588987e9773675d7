//! Locks the stream, and finds queues and claims, on PostgreSQL.

use std::collections::BTreeSet;

use outbox_macros::sql;

use super::Postgres;
use crate::db::{
    dialect::{fragment::Fragment, queues::QueueSql},
    tables::Table,
};

impl QueueSql for Postgres {
    fn has_short_path(&self) -> bool {
        true
    }

    fn passes_old_versions(&self) -> bool {
        true
    }

    /// The UPDATE changes no value, but unlike `SELECT .. FOR UPDATE`, it writes a new version of the row. The single
    /// statement that stores messages (`short_path/enqueue.rs`) checks that version. A version newer than its snapshot
    /// tells the statement that the queues may have changed.
    fn lock_stream(&self, stream: &Table, columns: &Fragment) -> Fragment {
        sql!("UPDATE {stream} SET last_seq = last_seq WHERE singleton = 1 RETURNING {columns}")
    }

    /// The condition turns the wildcards in a queue's subject filters into `%`, and compares with `LIKE`. That finds
    /// each matching subject, and a few too many.
    ///
    /// The parameter is in a subquery, which hides the number of subjects from the planner. PostgreSQL would otherwise
    /// plan each execution anew.
    fn may_want_subjects(&self, subjects: &BTreeSet<&str>) -> Option<Fragment> {
        let lines = Vec::from_iter(subjects.iter().copied()).join("\n");
        Some(sql!(
            "EXISTS (SELECT 1 FROM unnest(string_to_array((SELECT ${lines}), chr(10))) AS subject, \
             unnest(string_to_array(subjects, chr(10))) AS filter WHERE subject LIKE translate(filter, '*>', '%%') ESCAPE '')"
        ))
    }

    /// The index begins with an expression instead of the column `queue`, so that the planner cannot confuse it with
    /// the primary key. A statement that uses the expression can use only this index. Any other can use only the
    /// primary key.
    ///
    /// The table of claims is often empty. When the statistics say so, all indexes seem equally cheap. The planner
    /// could then choose an index that matches only `queue`, and the statement would visit all deleted claims of that
    /// queue.
    fn due_claims_index(&self) -> &'static str {
        "(queue || ' ' || state), due_at"
    }

    fn claims_in(&self, queue: &str, state: &'static str) -> Fragment {
        sql!("queue || ' ' || state = ${queue} || ' {state}'")
    }
}
