//! The part of a dialect that asks the server about its settings, privileges and locks, to explain problems to operators.

use std::time::Duration;

use outbox_macros::sql;
use sea_orm::Statement;
use uuid::Uuid;

use super::fragment::Fragment;
use crate::db::tables::{Table, Tables};

/// The health report shows a wait for a lock only after this many seconds.
pub(super) const WAIT_SECONDS: u32 = 5;

/// Whether the role may call PostgreSQL's functions for the control file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ControlFile {
    Readable,
    Denied,
}

/// The SQL of health checks and warnings.
pub(crate) trait DiagnosticSql {
    /// Returns the query for the server's product and version, as the column `value`.
    fn version_query(&self) -> &'static str;

    /// Returns a query for the texts of a `DatabaseServer`. A database without a server has none.
    fn server_query(&self, _tables: &Tables, _control_file: ControlFile) -> Option<Statement> {
        None
    }

    /// Returns a cheap SQL expression for a 64-bit number that is not 0, that a failover changes, and that a clean restart keeps.
    fn server_mark(&self) -> Option<&'static str> {
        None
    }

    /// Returns a condition that is true if `condition` is, and otherwise fails its statement. The error contains
    /// `why` if the database allows that.
    fn or_fail(&self, condition: &Fragment, _why: &'static str) -> Fragment {
        sql!("(SELECT 1 UNION ALL SELECT 2 FROM (SELECT 1) AS one WHERE NOT ({condition})) = 1")
    }

    /// Returns the checks for settings with which a crash of the server loses commits.
    fn durability_checks(&self) -> &'static [SettingCheck];

    /// Returns whether the database has users whose privileges can be missing.
    fn has_privileges(&self) -> bool {
        true
    }

    /// Returns the query for two things that can stop outbox's statements: a read-only server, and a long wait for a
    /// lock. `None` if the database has no view of its locks.
    ///
    /// The only row has `is_read_only`, and `waited`, which is the length of the wait in microseconds. If no session
    /// has waited long, `waited` is NULL. Otherwise the row also has a `description` of the wait and two flags.
    /// `blocks_reads` is set if the lock can delay reads of outbox's tables. `in_application` is set if neither the
    /// waiting session nor the locked table is outbox's.
    ///
    /// The query reads only the server's own views, so that no lock on a table delays it.
    fn obstacles_query(&self, _tables: &Tables) -> Option<Fragment> {
        None
    }

    /// Returns the query for a `session` whose transaction is older than `min_age`, and keeps so many versions of the
    /// queues' rows that their look-ups are slow. `None` if a look-up passes no old versions.
    fn old_snapshot_query(&self, _tables: &Tables, _min_age: Duration) -> Option<Statement> {
        None
    }

    /// Returns the query for the number of handlers that are `waiting` for rows of other handlers, and for the `name` of one
    /// table of these rows, or NULL. `None` if the database does not show such waits to each user.
    fn contention_query(&self) -> Option<&'static str> {
        None
    }

    /// Returns the queries that can explain why another process writes no heartbeats. Each returns a `reason`, or no row.
    fn silence_queries(&self, _tables: &Tables) -> Vec<Fragment> {
        Vec::new()
    }

    /// Returns an UPDATE that changes nothing, to find out whether writes fail.
    fn write_probe(&self, processes: &Table, process: Uuid) -> Fragment {
        sql!("UPDATE {processes} SET status = status WHERE id = ${process}")
    }

    /// Returns the query for the privileges that `PUBLIC` and anonymous roles have on outbox's tables. It covers each table
    /// in `outbox_migration`, so also those of targets and features that this build lacks.
    ///
    /// Each row has a `grantee`, and the statement `revocation`. `is_revocable` is set if this user can run the statement,
    /// and if the statement concerns only outbox's tables.
    fn public_grants_query(&self, _tables: &Tables) -> Option<String> {
        None
    }

    /// Returns the statement with which a script runs the revocations of [`Self::public_grants_query`]. `None` if new
    /// tables get no privileges by default.
    fn revoke_public_grants(&self, _tables: &Tables) -> Option<String> {
        None
    }

    /// Returns the query for the `name` of a table in which row-level security applies to the current user.
    fn row_security_query(&self, _tables: &Tables) -> Option<Statement> {
        None
    }
}

/// A setting of the server that has unsafe values.
pub(crate) struct SettingCheck {
    /// The query that returns the setting as the column `value`.
    pub(crate) query: &'static str,
    pub(crate) safe_values: &'static [&'static str],
    /// The warning about any other value, with the remedy.
    pub(crate) warning: &'static str,
}
