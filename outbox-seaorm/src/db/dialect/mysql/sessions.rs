//! Finds and ends the sessions of MySQL and MariaDB, which the process list shows.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sea_orm::{DatabaseConnection, DbErr};
use uuid::Uuid;

use super::super::sessions::{
    SessionIdentity, SessionSignal, SessionSql, TransactionSession, identify,
};
use crate::db::pool_role::PoolRole;

const ID: &str = "CAST(CONNECTION_ID() AS SIGNED)";
/// A hash of the server's address. After a failover, another session can have the same id, but not this hash.
const STAMP: &str = "CAST(CRC32(CONCAT(@@hostname, @@port)) AS SIGNED)";
const IDLE: &str = "command = 'Sleep'";
pub(super) const ENABLE_AUTOCOMMIT: &str = "SET autocommit = 1";

/// Without the privilege `PROCESS`, the process list shows only the user's own connections.
const CONNECTION_LIMITS: &str = "SELECT 'the server''s `max_connections`' AS name, \
      CAST(@@max_connections AS SIGNED) AS allowed, COUNT(*) AS used \
      FROM information_schema.processlist \
    UNION ALL SELECT '`max_user_connections`', CAST(@@max_user_connections AS SIGNED), COUNT(*) \
      FROM information_schema.processlist WHERE user = SUBSTRING_INDEX(USER(), '@', 1)";

pub(super) struct MySqlSessions;

impl SessionSql for MySqlSessions {
    fn find_own_session<'a>(
        &self,
        db: &'a DatabaseConnection,
    ) -> BoxFuture<'a, Result<Option<String>, DbErr>> {
        Box::pin(async move {
            // The session takes a named lock, because a proxy gives a session with such a lock to no other client. The
            // lock's random name also identifies the session. Here, `stamp` is 1 if the session has got the lock.
            let lock = format!("'outbox {}'", Uuid::new_v4().as_u64_pair().0);
            let sql = format!("SELECT {ID} AS id, CAST(GET_LOCK({lock}, 0) AS SIGNED) AS stamp");
            Ok(match identify(db, sql).await? {
                Some(SessionIdentity { id, stamp: Some(1) }) => {
                    Some(format!("id = {id} AND IS_USED_LOCK({lock}) = {id}"))
                }
                _ => None,
            })
        })
    }

    fn transaction_session(&self) -> TransactionSession {
        TransactionSession::Queried {
            query: format!("SELECT {ID} AS id, {STAMP} AS stamp"),
            condition: |SessionIdentity { id, stamp }| {
                stamp.map(|stamp| format!("id = {id} AND {STAMP} = {stamp}"))
            },
        }
    }

    fn older_than(&self, prefix: &str, age: Duration) -> String {
        format!(
            "db <=> DATABASE() AND user = SUBSTRING_INDEX(USER(), '@', 1) AND info LIKE '{prefix}%' AND time > {}",
            age.as_secs()
        )
    }

    fn idle(&self) -> &'static str {
        IDLE
    }

    /// The first condition finds waits for tables, and the second finds waits for rows. The server allows the second
    /// only to users with the privilege `PROCESS`. `innodb_trx` is a cache, and can show a wait that has ended. So the session
    /// must still have a statement.
    fn lock_waits(&self) -> &'static [&'static str] {
        &[
            "(state LIKE 'Waiting for%lock' OR state LIKE 'Waiting for table%')",
            "info IS NOT NULL AND id IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT')",
        ]
    }

    fn select(&self, sessions: &str, condition: &str) -> String {
        format!(
            "SELECT CAST(id AS SIGNED) AS id FROM information_schema.processlist WHERE {sessions} AND {condition}"
        )
    }

    fn cancel(&self, _sessions: &str, _role: PoolRole) -> SessionSignal {
        SessionSignal::Command {
            command: "KILL QUERY",
            condition: "info NOT LIKE 'COMMIT%' AND info NOT LIKE 'ROLLBACK%' \
                        AND state NOT LIKE '%commit%' AND state NOT LIKE '%semi-sync%'",
        }
    }

    fn terminate(&self, _sessions: &str) -> SessionSignal {
        SessionSignal::Command {
            command: "KILL",
            condition: IDLE,
        }
    }

    fn connection_limits(&self) -> &'static str {
        CONNECTION_LIMITS
    }

    /// A connection from the handlers' pool can have autocommit off, because `TransactionSql::guard` turns it off.
    /// Outbox's own statements outside a transaction would then never be committed.
    fn change_role(&self, _role: PoolRole, _session: Option<&str>) -> String {
        ENABLE_AUTOCOMMIT.to_owned()
    }
}
