//! What the statements of the short path have in common.

use sea_orm::{Statement, Value};

use crate::db::Db;

/// An expression that lets the statement's commit return before it is on the disk.
pub(super) const NO_FLUSH: &str = "set_config('synchronous_commit', 'off', true)";

/// Whether the system's sessions can have the settings that the statements need. Each statement checks its session, too.
pub(super) fn may_fit(db: &Db) -> bool {
    db.dialect().has_short_path() && !db.connections.shares_sessions()
}

/// A statement with `?` for parameters. Subqueries hide the values from the planner, which would otherwise plan each run anew.
pub(super) fn statement(db: &Db, sql: &str, values: Vec<Value>) -> Statement {
    db.sql(&sql.replace('?', "(SELECT ?)"), values)
}
