//! Finds sessions on the server, and ends their statements. The queries run on the monitor's connection.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};

use super::monitor::Monitor;
use crate::db::{
    dialect::{SessionSignal, TransactionSession, identify},
    error::is_refusal,
    pool_role::PoolRole,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A set of sessions, as an SQL condition on the server's list of sessions.
#[derive(Debug, Clone)]
pub(crate) struct SessionFilter(pub(crate) String);

impl SessionFilter {
    /// Finds the session of the only connection of `db`. Returns `None` behind a pooler, where a session also serves other
    /// clients.
    pub(super) async fn of_connection(
        monitor: &Monitor,
        db: &DatabaseConnection,
    ) -> Result<Option<Self>, DbErr> {
        let condition = monitor.session_sql()?.find_own_session(db).await?;
        Ok(condition.map(Self))
    }

    /// Finds the session of `tx`. The result is valid for as long as `tx` is open.
    ///
    /// To save a round trip, this function may put a statement in front of `next_statements`. The caller must run them next.
    pub(crate) async fn of_transaction(
        monitor: &Monitor,
        tx: &impl ConnectionTrait,
        next_statements: &mut String,
    ) -> Result<Option<Self>, DbErr> {
        let lookup = monitor.session_sql()?.transaction_session();
        match lookup {
            TransactionSession::Named {
                statement,
                condition,
            } => {
                next_statements.insert_str(0, &statement);
                Ok(Some(Self(condition)))
            }
            TransactionSession::Queried { query, condition } => {
                let identity = identify(tx, query).await?;
                Ok(identity.and_then(condition).map(Self))
            }
        }
    }

    /// Returns the sessions of this user and database whose statement begins with `prefix`, and is older than `age`.
    pub(super) fn older_than(
        monitor: &Monitor,
        prefix: &str,
        age: Duration,
    ) -> Result<Self, DbErr> {
        Ok(Self(monitor.session_sql()?.older_than(prefix, age)))
    }

    /// Returns the sessions that may have been running a statement of outbox's connections for `age`.
    pub(super) fn possibly_ours(monitor: &Monitor, age: Duration) -> Result<Self, DbErr> {
        Ok(Self(monitor.session_sql()?.possibly_ours(age)))
    }

    /// Returns whether one of the sessions is running a statement.
    pub(super) async fn is_running(&self, monitor: &Monitor) -> Result<bool, DbErr> {
        let idle = monitor.session_sql()?.idle();
        let running = self.select(monitor, &format!("NOT ({idle})")).await?;
        Ok(!running.is_empty())
    }

    /// Returns whether one of the sessions is waiting for a lock.
    pub(crate) async fn waits_for_lock(&self, monitor: &Monitor) -> Result<bool, DbErr> {
        let conditions = monitor.session_sql()?.lock_waits();
        for condition in conditions {
            if !self.select(monitor, condition).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Cancels the statements of the sessions, except those that may be committing. `role` says whether the sessions
    /// run handlers or outbox's own statements.
    pub(super) async fn cancel(&self, monitor: &Monitor, role: PoolRole) -> Result<(), DbErr> {
        let signal = monitor.session_sql()?.cancel(&self.0, role);
        self.send(monitor, &signal).await
    }

    /// Ends those of the sessions that are idle, because an idle session can hold the locks of an open transaction.
    pub(super) async fn terminate(&self, monitor: &Monitor) -> Result<(), DbErr> {
        // One try is not enough: MariaDB shows an idle session as `Busy` while another client reads the process list.
        // The tries are limited, because the session stays if the user lacks the privilege to end it.
        const TRIES: usize = 5;
        const PAUSE: Duration = Duration::from_millis(100);

        let signal = monitor.session_sql()?.terminate(&self.0);
        for _ in 0..TRIES {
            self.send(monitor, &signal).await?;
            if self.select(monitor, "TRUE").await?.is_empty() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    async fn send(&self, monitor: &Monitor, signal: &SessionSignal) -> Result<(), DbErr> {
        match signal {
            SessionSignal::Query(sql) => query(monitor, sql).await.map(drop),
            SessionSignal::Command { command, condition } => {
                for id in self.select(monitor, condition).await? {
                    // Each session is checked again. The previous command may have freed the lock for which this session
                    // waited, and the session may be committing by now.
                    for id in self
                        .select(monitor, &format!("id = {id} AND {condition}"))
                        .await?
                    {
                        query(monitor, &format!("{command} {id}")).await?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Returns the ids of the sessions that also meet `condition`.
    async fn select(&self, monitor: &Monitor, condition: &str) -> Result<Vec<i64>, DbErr> {
        let sql = monitor.session_sql()?.select(&self.0, condition);
        query(monitor, &sql).await
    }
}

/// Runs `sql` on the monitor's connection. Returns no ids if the server refuses, for example for a missing privilege.
async fn query(monitor: &Monitor, sql: &str) -> Result<Vec<i64>, DbErr> {
    match monitor.query(QUERY_TIMEOUT, sql).await {
        Err(error) if is_refusal(&error) => Ok(Vec::new()),
        found => found,
    }
}
