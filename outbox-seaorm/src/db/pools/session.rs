//! Finds sessions on the server, and ends their statements.

use std::time::Duration;

use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, Statement,
};
use uuid::Uuid;

use super::monitor::Monitor;
use crate::db::{
    error::{is_refusal, was_answered},
    rows::read_all,
};

const TIMEOUT: Duration = Duration::from_secs(5);
/// After a failover, another session can have the same id. These numbers tell the two apart.
const POSTGRES_STAMP: &str = "(extract(epoch FROM backend_start) * 1000000)::bigint";
const MYSQL_STAMP: &str = "CAST(CRC32(CONCAT(@@hostname, @@port)) AS SIGNED)";
const MYSQL_ID: &str = "CAST(CONNECTION_ID() AS SIGNED)";
/// The conditions for a session that waits for its client.
const POSTGRES_IDLE: &str = "(state LIKE 'idle%' OR COALESCE(wait_event_type, '') = 'Client')";
const MYSQL_IDLE: &str = "command = 'Sleep'";

/// A condition on `pg_stat_activity`, or on MySQL's process list.
#[derive(Debug, Clone)]
pub(crate) struct Sessions(pub(crate) String);

impl Sessions {
    /// The session of a pool's only connection. `None` behind a pooler, where a session serves other clients, too.
    pub(super) async fn of_connection(db: &DatabaseConnection) -> Result<Option<Self>, DbErr> {
        if db.get_database_backend() == DbBackend::Postgres {
            // A pooler writes the startup message itself, without our name.
            let sql = format!(
                "SELECT pid::bigint AS id, {POSTGRES_STAMP} AS stamp FROM pg_stat_get_activity(pg_backend_pid()) \
                 WHERE (SELECT reset_val FROM pg_settings WHERE name = 'application_name') LIKE 'outbox %'"
            );
            let found = identify(db, sql).await?;
            // Otherwise the statements of a process that has ended keep waiting for their locks. Windows refuses the setting.
            if found.is_some()
                && let Err(error) = db
                    .execute_unprepared("SET client_connection_check_interval = '5s'")
                    .await
                && !was_answered(&error)
            {
                return Err(error);
            }
            return Ok(found.map(|(pid, stamp)| match stamp {
                Some(stamp) => Self(format!("pid = {pid} AND {POSTGRES_STAMP} = {stamp}")),
                // `SET ROLE` can hide the stamp.
                None => Self(format!("pid = {pid} AND application_name LIKE 'outbox %'")),
            }));
        }
        // A proxy gives a session with a named lock to no other client.
        let lock = format!("'outbox {}'", Uuid::new_v4().as_u64_pair().0);
        let sql = format!("SELECT {MYSQL_ID} AS id, CAST(GET_LOCK({lock}, 0) AS SIGNED) AS stamp");
        let locked = identify(db, sql)
            .await?
            .filter(|(_, stamp)| *stamp == Some(1));
        Ok(locked.map(|(id, _)| Self(format!("id = {id} AND IS_USED_LOCK({lock}) = {id}"))))
    }

    /// The session of `tx`, for as long as `tx` is open. The caller must run the statements of `first` next.
    pub(crate) async fn of_transaction(
        tx: &DatabaseTransaction,
        first: &mut String,
    ) -> Result<Option<Self>, DbErr> {
        if tx.get_database_backend() == DbBackend::Postgres {
            let named = format!(
                "application_name = 'outbox handlers {}'",
                Uuid::new_v4().simple()
            );
            first.insert_str(0, &format!("SET LOCAL {named}; "));
            return Ok(Some(Self(named)));
        }
        let found = identify(
            tx,
            format!("SELECT {MYSQL_ID} AS id, {MYSQL_STAMP} AS stamp"),
        )
        .await?;
        Ok(found.and_then(|(id, stamp)| {
            Some(Self(format!("id = {id} AND {MYSQL_STAMP} = {}", stamp?)))
        }))
    }

    /// The sessions of this user and database whose statement begins with `prefix`, and is older than `age`.
    pub(super) fn older_than(backend: DbBackend, prefix: &str, age: Duration) -> Self {
        Self(match backend {
            DbBackend::Postgres => format!(
                "datname = current_database() AND usename = session_user AND query LIKE '{prefix}%' \
                 AND query_start < now() - INTERVAL '{} ms'",
                age.as_millis()
            ),
            _ => format!(
                "db <=> DATABASE() AND user = SUBSTRING_INDEX(USER(), '@', 1) AND info LIKE '{prefix}%' AND time > {}",
                age.as_secs()
            ),
        })
    }

    /// The sessions that can have run a statement of outbox's connections for `age`.
    pub(super) fn possibly_ours(backend: DbBackend, age: Duration) -> Self {
        let Self(old) = Self::older_than(backend, "", age);
        Self(match backend {
            DbBackend::Postgres => format!("{old} AND application_name LIKE 'outbox %'"),
            _ => old,
        })
    }

    /// Whether one of them runs a statement.
    pub(super) async fn is_running(&self, monitor: &Monitor) -> Result<bool, DbErr> {
        let idle = match monitor.user.get_database_backend() {
            DbBackend::Postgres => POSTGRES_IDLE,
            _ => MYSQL_IDLE,
        };
        Ok(!self
            .select(monitor, "", &format!("NOT ({idle})"))
            .await?
            .is_empty())
    }

    /// Whether one of them waits for a lock. MySQL shows a wait for a row only to users with the privilege `PROCESS`.
    pub(crate) async fn waits_for_lock(&self, monitor: &Monitor) -> Result<bool, DbErr> {
        let conditions: &[&str] = match monitor.user.get_database_backend() {
            DbBackend::Postgres => &["wait_event_type = 'Lock'"],
            _ => &[
                "(state LIKE 'Waiting for%lock' OR state LIKE 'Waiting for table%')",
                "id IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT')",
            ],
        };
        for condition in conditions {
            if !self.select(monitor, "", condition).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Cancels their statements, except commits. A cancelled wait for a standby would publish the commit without the standby.
    ///
    /// A write outside a transaction can be about to commit, so it is only cancelled while it waits for a lock. On the
    /// connections `of_handlers`, only statements on outbox's tables can be outside a transaction.
    pub(super) async fn cancel(&self, monitor: &Monitor, of_handlers: bool) -> Result<(), DbErr> {
        let postgres = format!(
            "state = 'active' AND query !~* '^\\s*(commit|rollback)' AND wait_event IS DISTINCT FROM 'SyncRep' \
             AND ({of_handlers} AND strpos(query, 'outbox_') = 0 OR wait_event_type = 'Lock' OR query ~ '^(/[^/]*/ )?SELECT')"
        );
        let mysql = "info NOT LIKE 'COMMIT%' AND info NOT LIKE 'ROLLBACK%' AND state NOT LIKE '%commit%' AND state NOT LIKE '%semi-sync%'";
        self.signal(
            monitor,
            ("pg_cancel_backend", &postgres),
            ("KILL QUERY", mysql),
        )
        .await
    }

    /// Ends the idle ones. They can have an open transaction, with locks.
    pub(super) async fn terminate(&self, monitor: &Monitor) -> Result<(), DbErr> {
        // MariaDB shows an idle session as `Busy` while another client reads the list. Without the privilege, the session stays.
        const TRIES: usize = 5;
        for _ in 0..TRIES {
            self.signal(
                monitor,
                ("pg_terminate_backend", POSTGRES_IDLE),
                ("KILL", MYSQL_IDLE),
            )
            .await?;
            if self.select(monitor, "", "TRUE").await?.is_empty() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Each pair is a command and its condition. PostgreSQL finds and signals a session in one statement.
    async fn signal(
        &self,
        monitor: &Monitor,
        postgres: (&str, &str),
        mysql: (&str, &str),
    ) -> Result<(), DbErr> {
        if monitor.user.get_database_backend() == DbBackend::Postgres {
            return self
                .select(monitor, &format!(", {}(pid)", postgres.0), postgres.1)
                .await
                .map(drop);
        }
        for id in self.select(monitor, "", mysql.1).await? {
            // The previous cancellation can have freed this statement's lock.
            for id in self
                .select(monitor, "", &format!("id = {id} AND {}", mysql.1))
                .await?
            {
                query(monitor, &format!("{} {id}", mysql.0)).await?;
            }
        }
        Ok(())
    }

    /// The ids of those that meet `condition`.
    async fn select(
        &self,
        monitor: &Monitor,
        more_columns: &str,
        condition: &str,
    ) -> Result<Vec<i64>, DbErr> {
        let (id, view) = match monitor.user.get_database_backend() {
            DbBackend::Postgres => ("pid::bigint", "pg_stat_activity"),
            _ => ("CAST(id AS SIGNED)", "information_schema.processlist"),
        };
        query(
            monitor,
            &format!(
                "SELECT {id} AS id{more_columns} FROM {view} WHERE {} AND {condition}",
                self.0
            ),
        )
        .await
    }
}

/// Reads the columns `id` and `stamp`. A server that refuses the query can still be used.
async fn identify(
    db: &impl ConnectionTrait,
    sql: String,
) -> Result<Option<(i64, Option<i64>)>, DbErr> {
    match db
        .query_all_raw(Statement::from_string(db.get_database_backend(), sql))
        .await
    {
        Err(error) if is_refusal(&error) => Ok(None),
        rows => Ok(read_all(&rows?, |row| Ok((row.get("id")?, row.get("stamp")?)))?.pop()),
    }
}

/// Finds nothing if the server refuses the query, for example for a missing privilege.
async fn query(monitor: &Monitor, sql: &str) -> Result<Vec<i64>, DbErr> {
    match monitor.query(TIMEOUT, sql).await {
        Err(error) if is_refusal(&error) => Ok(Vec::new()),
        found => found,
    }
}
