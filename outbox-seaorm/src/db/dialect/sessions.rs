//! The interface through which the pools find, prepare and end sessions on a database server.
//!
//! A set of sessions is a condition on the server's list of sessions: `pg_stat_activity`, or MySQL's process list.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, QueryResult, Statement};

use crate::db::{error::is_refusal, pool_role::PoolRole, rows::read_all};

/// The SQL for the sessions of one kind of server.
pub(crate) trait SessionSql: Sync {
    /// Returns the SQL condition that finds the session of `db` in the server's list of sessions. `db` must be a pool
    /// of one connection. Returns `None` behind a pooler, where a session also serves other clients.
    fn find_own_session<'a>(
        &self,
        db: &'a DatabaseConnection,
    ) -> BoxFuture<'a, Result<Option<String>, DbErr>>;

    /// Returns the way to find the session of an open transaction. It also works behind a pooler.
    fn transaction_session(&self) -> TransactionSession;

    /// Returns the condition for the sessions of this user and database whose statement begins with `prefix`, and is
    /// older than `age`.
    fn older_than(&self, prefix: &str, age: Duration) -> String;

    /// Returns the condition for the sessions that may have been running a statement of outbox for `age`.
    fn possibly_ours(&self, age: Duration) -> String {
        self.older_than("", age)
    }

    /// Returns the condition for an idle session: one that waits for its client instead of running a statement.
    fn idle(&self) -> &'static str;

    /// Returns the conditions for a session that waits for a lock. Each condition gets a separate query, because the
    /// server may refuse one of them for a missing privilege.
    fn lock_waits(&self) -> &'static [&'static str];

    /// Returns the query for the column `id` of the `sessions` that meet `condition`.
    fn select(&self, sessions: &str, condition: &str) -> String;

    /// Returns the signal that cancels the statements of `sessions`, which run the work of `role`.
    ///
    /// The signal spares commits. If a commit's wait for a standby were cancelled, the commit would become visible
    /// although the standby does not have it.
    fn cancel(&self, sessions: &str, role: PoolRole) -> SessionSignal;

    /// Returns the signal that ends each of the `sessions` that is idle.
    fn terminate(&self, sessions: &str) -> SessionSignal;

    /// Returns the query for the server's limits on connections, with the most specific limit last. Its columns are
    /// `name`, `allowed`, and `used` for the open connections that count towards the limit.
    fn connection_limits(&self) -> &'static str;

    /// Returns the statement that limits a transaction's waits for locks, unless its session already has a limit. The
    /// text ends with a semicolon, and the statement returns no row.
    fn default_lock_timeout(&self, _limit: Duration) -> Option<String> {
        None
    }

    /// Returns the statements that prepare what handlers' transactions run in a session that serves only outbox.
    fn prepare(&self) -> Option<String> {
        None
    }

    /// Returns the statement that configures a new session of the system's pool, which runs outbox's own statements.
    fn system_settings(&self) -> Option<&'static str> {
        None
    }

    /// Returns the query for the time after which the server ends an idle transaction of this session, as the column
    /// `micros`. Zero means no limit. The column `is_prepared` is 1 if the statements of [`prepare`](Self::prepare) still exist.
    fn defaults_query(&self) -> Option<&'static str> {
        None
    }

    /// Returns the statement that reconfigures a connection when it moves between the handlers' pool and the system's
    /// pool. `role` is that of the receiving pool. `session` is `None` behind a pooler.
    fn change_role(&self, role: PoolRole, session: Option<&str>) -> String;

    /// Returns whether this database's pooler keeps counting a client that has closed its socket while it waited for a
    /// session. Closing such a connection frees no slot in the pooler.
    fn pooler_counts_closed_clients(&self) -> bool {
        false
    }
}

/// The way to find the session of an open transaction.
pub(crate) enum TransactionSession {
    /// The transaction runs `statement`, which gives its session a unique name. `condition` matches that name.
    Named {
        statement: String,
        condition: String,
    },
    /// The transaction runs `query` with [`identify`]. The function `condition` turns the result into the SQL condition
    /// that matches the session.
    Queried {
        query: String,
        condition: fn(SessionIdentity) -> Option<String>,
    },
}

/// The way to cancel a statement of another session, or to end that session.
pub(crate) enum SessionSignal {
    /// One query finds the sessions and signals them.
    Query(String),
    /// Each session that meets `condition` needs a statement: `command`, followed by the session's id.
    Command {
        command: &'static str,
        condition: &'static str,
    },
}

/// The numbers by which a session is recognised.
pub(crate) struct SessionIdentity {
    pub(super) id: i64,
    /// A second number, because the id alone is not unique. After a failover, another session can have the same id.
    pub(super) stamp: Option<i64>,
}

/// Runs a query for the columns `id` and `stamp`. Returns `None` if the server refuses the query, because such a server
/// can still be used.
pub(crate) async fn identify(
    db: &impl ConnectionTrait,
    sql: String,
) -> Result<Option<SessionIdentity>, DbErr> {
    let statement = Statement::from_string(db.get_database_backend(), sql);
    read_identity(db.query_all_raw(statement).await)
}

/// Reads the answer to the query of [`identify`].
pub(crate) fn read_identity(
    answer: Result<Vec<QueryResult>, DbErr>,
) -> Result<Option<SessionIdentity>, DbErr> {
    let rows = match answer {
        Err(error) if is_refusal(&error) => return Ok(None),
        rows => rows?,
    };
    let mut identities = read_all(&rows, |row| {
        Ok(SessionIdentity {
            id: row.get("id")?,
            stamp: row.get("stamp")?,
        })
    })?;
    Ok(identities.pop())
}
