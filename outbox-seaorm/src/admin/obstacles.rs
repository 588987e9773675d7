//! Finds what keeps a database that answers from doing the service's work: read-only mode, locks, and limits.

use outbox_core::{
    error::StoreError,
    store::{DatabaseObstacles, LockWait},
};
use sea_orm::DbBackend;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        clock::to_duration,
        error::{DatabaseError, cause},
    },
};

const LOOK: &str = "look for locks";
/// A session that has waited for a lock for so many seconds is reported.
const WAIT_SECONDS: u32 = 5;

/// Reads only the server's own views, so that no lock on a table delays it.
pub(super) async fn find(store: &SeaOrm) -> Result<DatabaseObstacles, StoreError> {
    let sql = match store.dialect().backend() {
        DbBackend::Postgres => postgres(store),
        DbBackend::MySql => mysql(),
        // SQLite's errors name both, and it has no view of its locks.
        _ => return Ok(DatabaseObstacles::default()),
    };
    let found = store.fetch_one(LOOK, store.sql(&sql, vec![]), |row| {
        let lock = match row.get::<Option<i64>>("waited")? {
            Some(waited) => Some(LockWait {
                holder: row.get("holder")?,
                table: row.get("locked_table")?,
                blocks_reads: row.get("blocks_reads")?,
                waited: to_duration(waited),
            }),
            None => None,
        };
        let read_only = row.get("is_read_only")?;
        Ok(DatabaseObstacles { read_only, lock })
    });
    Ok(found.await?.unwrap_or_default())
}

pub(super) async fn explain_silence(
    store: &SeaOrm,
    process: Uuid,
) -> Result<Option<String>, StoreError> {
    if store.dialect().backend() == DbBackend::Postgres {
        let limit = store.fetch_one(LOOK, store.sql(REACHED_LIMIT, vec![]), |row| {
            row.get("reason")
        });
        if let Some(reason) = limit.await? {
            return Ok(Some(reason));
        }
    }
    let sql = format!(
        "UPDATE {} SET status = status WHERE id = ?",
        store.tables().process
    );
    let written = store
        .execute("write", store.sql(&sql, vec![process.into()]))
        .await;
    let failure = written.as_ref().err().and_then(cause);
    // An operator's own user may only be allowed to read.
    let is_denied = |error: &&DatabaseError| matches!(error.code(), Some("42501" | "1142" | "8"));
    Ok(failure
        .filter(|error| !is_denied(error))
        .map(|error| format!("a write fails: {error}")))
}

/// A connection limit that is reached: that of a role with sessions in this database, of the database, or of the server.
const REACHED_LIMIT: &str = "\
    WITH s AS (SELECT usename, datname, application_name FROM pg_stat_activity WHERE usename IS NOT NULL AND datname IS NOT NULL), \
    limits AS (\
      SELECT 'role ' || rolname AS owner, rolconnlimit AS most, rolname, NULL::name AS datname FROM pg_roles \
        WHERE rolconnlimit >= 0 AND rolname IN (SELECT usename FROM s WHERE datname = current_database()) \
      UNION ALL SELECT 'the database', datconnlimit, NULL, datname FROM pg_database WHERE datname = current_database() AND datconnlimit >= 0 \
      UNION ALL SELECT 'the server', current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int, NULL, NULL) \
    SELECT concat(owner, ' has reached its connection limit of ', most, '; most connections are of `', \
      mode() WITHIN GROUP (ORDER BY application_name), '`') AS reason FROM limits AS l \
    JOIN s ON s.usename = COALESCE(l.rolname, s.usename) AND s.datname = COALESCE(l.datname, s.datname) \
    GROUP BY owner, most HAVING COUNT(*) >= most LIMIT 1";

/// The longest wait of outbox's sessions, or for its tables. The holder is a session that does not wait itself, and is not
/// one of outbox. Only a privileged user sees the state of another user's session.
fn postgres(store: &SeaOrm) -> String {
    format!(
        "SELECT CASE WHEN current_setting('transaction_read_only') = 'on' THEN 1 ELSE 0 END AS is_read_only, l.* \
         FROM (SELECT 1) AS one LEFT JOIN (\
           SELECT (EXTRACT(EPOCH FROM clock_timestamp() - w.waitstart) * 1000000)::bigint AS waited, \
             c.relname::text AS locked_table, \
             CASE WHEN w.locktype = 'relation' AND c.relname IN ({tables}) THEN 1 ELSE 0 END AS blocks_reads, \
             CASE WHEN b.pid = 0 THEN 'a prepared transaction' ELSE concat('session ', b.pid, ' (', concat_ws(', ', \
               NULLIF(h.application_name, ''), 'user ' || h.usename, h.state), ')') END AS holder \
           FROM pg_locks AS w JOIN pg_stat_activity AS a ON a.pid = w.pid AND a.datname = current_database() \
           CROSS JOIN LATERAL unnest(pg_blocking_pids(w.pid)) AS b(pid) LEFT JOIN pg_stat_activity AS h ON h.pid = b.pid \
           LEFT JOIN pg_class AS c ON c.oid = COALESCE(w.relation, \
             (SELECT t.relation FROM pg_locks AS t WHERE t.pid = w.pid AND t.locktype = 'tuple' LIMIT 1)) \
           WHERE NOT w.granted AND w.waitstart < clock_timestamp() - INTERVAL '{WAIT_SECONDS} s' \
             AND (a.application_name ~ '{OWN}' OR c.relname IN ({tables})) \
             AND COALESCE(h.application_name, '') !~ '{OWN}' \
           ORDER BY cardinality(pg_blocking_pids(b.pid)) > 0, w.waitstart LIMIT 1\
         ) AS l ON true",
        tables = store.tables().literals(),
        OWN = "outbox (handlers|system)",
    )
}

/// Without further privileges, MySQL shows only the waits for table locks, and not their holders.
fn mysql() -> String {
    format!(
        "SELECT CAST(@@global.read_only AS SIGNED) AS is_read_only, CAST(MAX(time) * 1000000 AS SIGNED) AS waited, \
         NULLIF('', '') AS locked_table, 1 AS blocks_reads, 'another session (see `SHOW PROCESSLIST`)' AS holder \
         FROM information_schema.processlist WHERE db = DATABASE() AND state LIKE 'Waiting for % lock' AND time >= {WAIT_SECONDS}"
    )
}
