//! Finds the server's session of a connection, and ends a statement that no caller waits for.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement};
use uuid::Uuid;

use crate::db::{error::is_refusal, monitor::Monitor, rows::read_all};

const TIMEOUT: Duration = Duration::from_secs(5);
/// After a failover, another session can have the same id. This number tells the two apart.
const POSTGRES_STAMP: &str = "(extract(epoch FROM backend_start) * 1000000)::bigint";
/// The conditions for a session that waits for its client.
const POSTGRES_IDLE: &str = "(state LIKE 'idle%' OR COALESCE(wait_event_type, '') = 'Client')";
const MYSQL_IDLE: &str = "command = 'Sleep'";

#[derive(Debug, Clone, Copy)]
pub(super) enum Session {
    /// `SET ROLE` can hide the stamp.
    Postgres { pid: i64, stamp: Option<i64> },
    /// The session has a named lock with this random stamp. A proxy gives such a session to no other client.
    MySql { id: i64, stamp: i64 },
    /// Behind a pooler, a session serves other clients, too. So nothing is cancelled.
    Pooled,
}

/// A statement that no caller waits for.
pub(super) struct Orphan<'a> {
    pub(super) monitor: &'a Monitor,
    pub(super) user: &'a DatabaseConnection,
    pub(super) session: Session,
    /// Whether it is on a connection of the handlers. There, only statements on outbox's tables can be outside a transaction.
    pub(super) of_handlers: bool,
    /// The time since the server first answered a check. A pooler serves its clients in order, so the statement began earlier.
    pub(super) age: Duration,
}

impl Session {
    pub(super) async fn of(db: &DatabaseConnection) -> Result<Self, DbErr> {
        let backend = db.get_database_backend();
        let sql = match backend {
            // A pooler writes the startup message itself, without our name.
            DbBackend::Postgres => format!(
                "SELECT pid::bigint AS id, {POSTGRES_STAMP} AS stamp FROM pg_stat_get_activity(pg_backend_pid()) \
                 WHERE (SELECT reset_val FROM pg_settings WHERE name = 'application_name') LIKE 'outbox %'"
            ),
            _ => format!(
                "SELECT CAST(CONNECTION_ID() AS SIGNED) AS id, CASE WHEN GET_LOCK('outbox {0}', 0) = 1 THEN CAST({0} AS SIGNED) END AS stamp",
                Uuid::new_v4().as_u64_pair().0 >> 1
            ),
        };
        let rows = match db.query_all_raw(Statement::from_string(backend, sql)).await {
            // A server that hides these views can still be used.
            Err(error) if is_refusal(&error) => Vec::new(),
            rows => rows?,
        };
        let found = read_all(&rows, |row| Ok((row.get("id")?, row.get("stamp")?)))?.pop();
        Ok(match (backend, found) {
            (DbBackend::Postgres, Some((pid, stamp))) => Self::Postgres { pid, stamp },
            (_, Some((id, Some(stamp)))) => Self::MySql { id, stamp },
            _ => Self::Pooled,
        })
    }
}

impl Orphan<'_> {
    /// Whether the server still runs the statement. Behind a pooler: whether it runs any statement of outbox of that age.
    pub(super) async fn is_running(&self) -> Result<bool, DbErr> {
        let idle = match (self.user.get_database_backend(), self.session) {
            (DbBackend::Postgres, _) => POSTGRES_IDLE,
            (_, Session::Pooled) => return Ok(false),
            _ => MYSQL_IDLE,
        };
        self.finds(&format!("SELECT 1 FROM {} AND NOT ({idle})", self.rows()))
            .await
    }

    /// Cancels the statement, unless it commits. A cancelled wait for a standby would publish the commit without the standby.
    pub(super) async fn cancel(&self) -> Result<(), DbErr> {
        let postgres = format!(
            "state = 'active' AND query !~* '^\\s*commit' AND wait_event IS DISTINCT FROM 'SyncRep' \
             AND ({} AND strpos(query, 'outbox_') = 0 OR wait_event_type = 'Lock' OR query LIKE 'SELECT%')",
            self.of_handlers
        );
        let mysql = "info NOT LIKE 'COMMIT%' AND state NOT LIKE '%commit%' AND state NOT LIKE '%semi-sync%'";
        self.signal(("pg_cancel_backend", &postgres), ("KILL QUERY", mysql))
            .await
    }

    /// Ends the session if it is idle. It can have an open transaction, with locks.
    pub(super) async fn terminate(&self) -> Result<(), DbErr> {
        self.signal(
            ("pg_terminate_backend", POSTGRES_IDLE),
            ("KILL", MYSQL_IDLE),
        )
        .await
    }

    /// Each pair is a command and its condition.
    async fn signal(&self, postgres: (&str, &str), mysql: (&str, &str)) -> Result<(), DbErr> {
        let rows = self.rows();
        match self.session {
            Session::Postgres { .. } => {
                self.finds(&format!(
                    "SELECT {}(pid) FROM {rows} AND {}",
                    postgres.0, postgres.1
                ))
                .await?;
            }
            Session::MySql { id, .. } => {
                if self
                    .finds(&format!("SELECT 1 FROM {rows} AND {}", mysql.1))
                    .await?
                {
                    self.finds(&format!("{} {id}", mysql.0)).await?;
                }
            }
            Session::Pooled => {}
        }
        Ok(())
    }

    /// The text after `FROM` for the session.
    fn rows(&self) -> String {
        match self.session {
            Session::Postgres { pid, stamp } => {
                let same = stamp.map_or_else(
                    || "application_name LIKE 'outbox %'".to_owned(),
                    |stamp| format!("{POSTGRES_STAMP} = {stamp}"),
                );
                format!("pg_stat_activity WHERE pid = {pid} AND {same}")
            }
            Session::MySql { id, stamp } => format!(
                "information_schema.processlist WHERE id = {id} AND IS_USED_LOCK('outbox {stamp}') = {id}"
            ),
            Session::Pooled => format!(
                "pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'outbox %' \
                 AND query_start < now() - INTERVAL '{} ms'",
                self.age.as_millis()
            ),
        }
    }

    /// `false` also if the server refuses the query, for example for a missing privilege.
    async fn finds(&self, sql: &str) -> Result<bool, DbErr> {
        match self.monitor.query(self.user, TIMEOUT, sql).await {
            Err(error) if is_refusal(&error) => Ok(false),
            found => found,
        }
    }
}
