//! The helpers that all statements of the short path use.

use sea_orm::Statement;

use crate::db::{Db, dialect::Fragment};

/// An expression that lets the statement's commit return before the commit is on the disk.
pub(super) const NO_FLUSH: &str = "set_config('synchronous_commit', 'off', true)";

/// Returns whether the single statements can be tried: the database is PostgreSQL, and outbox does not share its
/// sessions with other clients, as it does behind a pooler. Only then can a session keep the planner settings that the
/// statements need. A session can still lose those settings, so each statement also checks them.
pub(super) fn is_available(db: &Db) -> bool {
    db.dialect().has_short_path() && !db.connections.shares_sessions()
}

/// Builds a statement, and wraps each parameter in a subquery.
///
/// The subqueries hide the values from the planner, which would otherwise plan each run of the statement anew.
pub(super) fn statement(db: &Db, sql: Fragment) -> Statement {
    db.statement(sql.with_hidden_values())
}
