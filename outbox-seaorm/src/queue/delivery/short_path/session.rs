//! The helpers that all statements of the short path use.

use sea_orm::Statement;

use crate::db::{
    Db,
    dialect::{Fragment, sql},
};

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

/// Returns the CTEs that write `last_seq` and `delivered_seq` of the locked queues in the CTE `moved`.
///
/// `version` is the `ctid` of the locked row, so `advanced` passes no old versions. If that version is newer than the
/// statement's snapshot, only a look-up by name reaches it.
pub(super) fn advance_queues(db: &Db) -> Fragment {
    let update = sql!(
        "UPDATE {db.tables().queue} AS locked SET last_seq = moved.last_seq, delivered_seq = moved.delivered_seq FROM moved"
    );
    sql!(
        "advanced AS (
            {update} WHERE locked.ctid = ANY(ARRAY(SELECT version FROM moved)) AND locked.ctid = moved.version
            RETURNING locked.name
        ), advanced_by_name AS (
            {update} WHERE (SELECT count(*) FROM advanced) < (SELECT count(*) FROM moved)
                AND locked.name = moved.name AND moved.name NOT IN (SELECT name FROM advanced)
        )"
    )
}
