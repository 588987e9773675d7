//! Finds, prepares and ends PostgreSQL's sessions, which `pg_stat_activity` lists.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use uuid::Uuid;

use super::super::{
    planner,
    sessions::{SessionIdentity, SessionSignal, SessionSql, TransactionSession, identify},
};
use crate::db::{error::was_answered, pool_role::PoolRole};

/// The time at which a session began. After a failover, another session can have the same `pid`, but not this time.
const STAMP: &str = "(extract(epoch FROM backend_start) * 1000000)::bigint";
const IDLE: &str = "(state LIKE 'idle%' OR COALESCE(wait_event_type, '') = 'Client')";

/// The query for the limits on connections of the server, the role and the database. It returns no rows unless outbox
/// has opened the session directly. Behind a pooler, the pooler's size limits outbox's connections instead.
const CONNECTION_LIMITS: &str = "WITH open AS (SELECT usename, datname FROM pg_stat_activity \
      WHERE datname IS NOT NULL AND usename IS NOT NULL) \
    SELECT * FROM (SELECT 'the server''s `max_connections`', current_setting('max_connections')::bigint \
      - current_setting('superuser_reserved_connections')::bigint - COALESCE(current_setting('reserved_connections', true)::bigint, 0), \
      (SELECT COUNT(*) FROM open) \
    UNION ALL SELECT 'the role''s `CONNECTION LIMIT`', rolconnlimit, (SELECT COUNT(*) FROM open WHERE usename = rolname) \
      FROM pg_roles WHERE rolname = session_user AND NOT rolsuper \
    UNION ALL SELECT 'the database''s `CONNECTION LIMIT`', datconnlimit, \
      (SELECT COUNT(*) FROM open WHERE open.datname = d.datname) \
      FROM pg_database AS d WHERE d.datname = current_database() AND current_setting('is_superuser') = 'off') \
      AS limits(name, allowed, used) \
    WHERE (SELECT reset_val FROM pg_settings WHERE name = 'application_name') LIKE 'outbox %'";

pub(super) struct PostgresSessions;

impl SessionSql for PostgresSessions {
    fn find_own_session<'a>(
        &self,
        db: &'a DatabaseConnection,
    ) -> BoxFuture<'a, Result<Option<String>, DbErr>> {
        Box::pin(async move {
            // `reset_val` is the `application_name` with which the session was opened. A pooler opens its sessions
            // without outbox's name, so the query returns no row behind a pooler.
            let sql = format!(
                "SELECT pid::bigint AS id, {STAMP} AS stamp FROM pg_stat_get_activity(pg_backend_pid()) \
                 WHERE (SELECT reset_val FROM pg_settings WHERE name = 'application_name') LIKE 'outbox %'"
            );
            let Some(SessionIdentity { id, stamp }) = identify(db, sql).await? else {
                return Ok(None);
            };
            enable_client_check(db).await?;
            Ok(Some(match stamp {
                Some(stamp) => format!("pid = {id} AND {STAMP} = {stamp}"),
                // After `SET ROLE`, the session may lack the privilege to see its own start time.
                None => format!("pid = {id} AND application_name LIKE 'outbox %'"),
            }))
        })
    }

    fn transaction_session(&self) -> TransactionSession {
        let condition = format!(
            "application_name = 'outbox handlers {}'",
            Uuid::new_v4().simple()
        );
        TransactionSession::Named {
            statement: format!("SET LOCAL {condition}; "),
            condition,
        }
    }

    fn older_than(&self, prefix: &str, age: Duration) -> String {
        format!(
            "datname = current_database() AND usename = session_user AND query LIKE '{prefix}%' \
             AND query_start < now() - INTERVAL '{} ms'",
            age.as_millis()
        )
    }

    fn possibly_ours(&self, age: Duration) -> String {
        format!(
            "{} AND application_name LIKE 'outbox %'",
            self.older_than("", age)
        )
    }

    fn idle(&self) -> &'static str {
        IDLE
    }

    fn lock_waits(&self) -> &'static [&'static str] {
        &["wait_event_type = 'Lock'"]
    }

    fn select(&self, sessions: &str, condition: &str) -> String {
        format!("SELECT pid::bigint AS id FROM pg_stat_activity WHERE {sessions} AND {condition}")
    }

    /// A cancellation must not hit a commit, and a write outside a transaction commits as it ends. So a statement is
    /// cancelled only if it is a SELECT, waits for a lock, or is known to run in a transaction. The last case holds on
    /// the handlers' connections, for each statement that names no table of outbox.
    fn cancel(&self, sessions: &str, role: PoolRole) -> SessionSignal {
        let of_handlers = role == PoolRole::Handlers;
        let condition = format!(
            "state = 'active' AND query !~* '^\\s*(commit|rollback)' AND wait_event IS DISTINCT FROM 'SyncRep' \
             AND ({of_handlers} AND strpos(query, 'outbox_') = 0 OR wait_event_type = 'Lock' OR query ~ '^(/[^/]*/ )?SELECT')"
        );
        signal("pg_cancel_backend", sessions, &condition)
    }

    fn terminate(&self, sessions: &str) -> SessionSignal {
        signal("pg_terminate_backend", sessions, IDLE)
    }

    fn connection_limits(&self) -> &'static str {
        CONNECTION_LIMITS
    }

    fn default_lock_timeout(&self, limit: Duration) -> Option<String> {
        let millis = limit.as_millis().min(i32::MAX as u128);
        Some(format!(
            "SELECT 1 WHERE CASE current_setting('lock_timeout') \
             WHEN '0' THEN set_config('lock_timeout', '{millis}', true) END = ''; "
        ))
    }

    fn prepare(&self) -> Option<String> {
        Some(super::keeper::prepare())
    }

    fn system_settings(&self) -> Option<&'static str> {
        Some(planner::SET)
    }

    fn defaults_query(&self) -> Option<&'static str> {
        Some(
            "SELECT (extract(epoch FROM current_setting('idle_in_transaction_session_timeout')::interval) * 1000000)::bigint \
             AS micros, count(*) AS is_prepared FROM pg_prepared_statements WHERE name = 'outbox_save'",
        )
    }

    fn change_role(&self, role: PoolRole, session: Option<&str>) -> String {
        if session.is_none() {
            // A pooler's session also serves other clients, so outbox gives it no settings.
            return "SELECT 1".to_owned();
        }
        let planner = match role {
            PoolRole::System => planner::SET,
            PoolRole::Handlers => planner::RESTORE,
        };
        format!(
            "{planner}; SELECT set_config('application_name', \
             regexp_replace(current_setting('application_name'), '^outbox [a-z]+', 'outbox {}'), false)",
            role.name()
        )
    }

    fn pooler_counts_closed_clients(&self) -> bool {
        true
    }
}

/// Makes the server check that the client is still connected while a statement runs. Otherwise the statements of a
/// process that has ended would keep waiting for their locks.
async fn enable_client_check(db: &DatabaseConnection) -> Result<(), DbErr> {
    match db
        .execute_unprepared("SET client_connection_check_interval = '5s'")
        .await
    {
        Err(error) if !was_answered(&error) => Err(error),
        // A server on Windows refuses the setting, and works without it.
        _ => Ok(()),
    }
}

/// Returns the query that calls `function` for each of the `sessions` that meets `condition`.
fn signal(function: &str, sessions: &str, condition: &str) -> SessionSignal {
    SessionSignal::Query(format!(
        "SELECT pid::bigint AS id, {function}(pid) FROM pg_stat_activity WHERE {sessions} AND {condition}"
    ))
}
