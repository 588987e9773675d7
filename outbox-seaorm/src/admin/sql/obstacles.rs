//! Finds what keeps a database that answers from doing the service's work: read-only mode, locks, and limits.

use std::time::Duration;

use outbox_core::{
    Problem, ProblemKind, Severity, error::StoreError, periods::Periods, store::Component,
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
/// Matches the `application_name` of outbox's sessions.
const OWN: &str = "outbox (handlers|system|monitor)";

/// Reads only the server's own views, so that no lock on a table delays it.
pub(crate) async fn find(store: &SeaOrm) -> Result<DatabaseObstacles, StoreError> {
    let sql = match store.dialect().backend() {
        DbBackend::Postgres => postgres(store),
        DbBackend::MySql => mysql(),
        // SQLite's errors name both, and it has no view of its locks.
        _ => return Ok(DatabaseObstacles::default()),
    };
    let found = store.fetch_one(LOOK, store.sql(&sql, vec![]), |row| {
        let wait = match row.get::<Option<i64>>("waited")? {
            Some(waited) => Some(Wait {
                description: row.get("description")?,
                blocks_reads: row.get("blocks_reads")?,
                in_application: row.get("in_application")?,
                waited: to_duration(waited),
            }),
            None => None,
        };
        let read_only = row.get("is_read_only")?;
        Ok(DatabaseObstacles { read_only, wait })
    });
    Ok(found.await?.unwrap_or_default())
}

/// What the database says of why a process cannot write its heartbeat.
pub(crate) async fn explain_silence(
    store: &SeaOrm,
    process: Uuid,
) -> Result<Option<String>, StoreError> {
    if store.dialect().backend() == DbBackend::Postgres {
        for sql in [REACHED_LIMIT, &missing_privilege(store)] {
            let reason = store.fetch_one(LOOK, store.sql(sql, vec![]), |row| row.get("reason"));
            if let Some(reason) = reason.await? {
                return Ok(Some(reason));
            }
        }
    }
    let table = &store.tables().process;
    let sql = match store.dialect().backend() {
        // It waits neither for the process's own heartbeat nor for a standby.
        DbBackend::Postgres => format!(
            "UPDATE {table} SET status = status WHERE id IN (SELECT id FROM {table} WHERE id = ? FOR UPDATE SKIP LOCKED) \
         AND set_config('synchronous_commit', 'off', true) IS NOT NULL"
        ),
        _ => format!("UPDATE {table} SET status = status WHERE id = ?"),
    };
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

/// Why a role with sessions of outbox cannot write its heartbeats: a missing privilege, or row-level security.
///
/// A role that may not write the table at all is skipped. It can be that of an operator, or of a service with other tables.
fn missing_privilege(store: &SeaOrm) -> String {
    format!(
        "SELECT reason FROM (SELECT CASE \
           WHEN NOT has_table_privilege(r.oid, c.oid, p.name) \
             THEN concat('role ', r.rolname, ' lacks the privilege ', p.name, ' on ', c.relname) \
           WHEN c.relrowsecurity AND NOT (r.rolsuper OR r.rolbypassrls) \
             AND (c.relforcerowsecurity OR NOT pg_has_role(r.oid, c.relowner, 'USAGE')) \
             THEN concat('row-level security can hide the rows of ', c.relname, ' from role ', r.rolname) END AS reason \
         FROM pg_stat_activity AS a JOIN pg_roles AS r ON r.oid = a.usesysid, pg_class AS c, \
           unnest(ARRAY['SELECT', 'INSERT', 'UPDATE']) AS p(name) \
         WHERE a.datname = current_database() AND a.application_name ~ '{OWN}' AND has_table_privilege(r.oid, c.oid, 'INSERT, UPDATE, DELETE') \
           AND c.oid = (SELECT tableoid FROM {} LIMIT 1)) AS reasons WHERE reason IS NOT NULL LIMIT 1",
        store.tables().process
    )
}

/// Finds the longest wait in a session of outbox, or for a table of outbox. Ignores a wait that only outbox's sessions cause.
/// If there is no such wait, finds the longest
/// wait of another session of outbox's role.
/// A commit that waits for a standby keeps its locks, so that wait comes first.
/// The holder is the end of the chain of waiting sessions. Only a privileged user sees the state of another user's session.
fn postgres(store: &SeaOrm) -> String {
    format!(
        "WITH RECURSIVE sessions AS (\
           SELECT pid, usename, application_name, state, wait_event, state_change, COALESCE(application_name ~ '{OWN}', false) AS is_own \
           FROM pg_stat_activity WHERE datname = current_database()\
         ), standby AS (\
             SELECT * FROM sessions WHERE wait_event = 'SyncRep' AND state_change < clock_timestamp() - INTERVAL '{WAIT_SECONDS} s'\
         ), waits AS (\
           SELECT w.pid, w.waitstart, w.locktype, c.relname, a.usename, a.is_own, \
             COALESCE(c.relname IN ({tables}), false) AS is_own_table \
           FROM pg_locks AS w JOIN sessions AS a ON a.pid = w.pid \
           LEFT JOIN pg_class AS c ON c.oid = COALESCE(w.relation, \
             (SELECT t.relation FROM pg_locks AS t WHERE t.pid = w.pid AND t.locktype = 'tuple' LIMIT 1)) \
           WHERE NOT EXISTS (SELECT 1 FROM standby) AND NOT w.granted AND w.waitstart < clock_timestamp() - INTERVAL '{WAIT_SECONDS} s'\
         ), chain(waiter, pid) AS (\
           SELECT pid, unnest(pg_blocking_pids(pid)) FROM waits UNION SELECT waiter, unnest(pg_blocking_pids(pid)) FROM chain\
         ) \
         SELECT CASE WHEN current_setting('transaction_read_only') = 'on' THEN 1 ELSE 0 END AS is_read_only, l.* \
         FROM (SELECT 1) AS one LEFT JOIN ((\
             SELECT (EXTRACT(EPOCH FROM clock_timestamp() - MIN(state_change)) * 1000000)::bigint AS waited, \
             0 AS blocks_reads, 0 AS in_application, 'a synchronous standby (`SyncRep`)' AS description \
             FROM standby HAVING COUNT(*) > 0\
         ) UNION ALL (\
           SELECT (EXTRACT(EPOCH FROM clock_timestamp() - w.waitstart) * 1000000)::bigint AS waited, \
             CASE WHEN w.locktype = 'relation' AND w.is_own_table THEN 1 ELSE 0 END AS blocks_reads, \
             CASE WHEN w.is_own OR w.is_own_table THEN 0 ELSE 1 END AS in_application, \
             concat('a lock', ' on `' || w.relname || '`', ' that ', \
             CASE WHEN b.pid = 0 THEN 'a prepared transaction' ELSE concat('session ', b.pid, ' (', concat_ws(', ', \
               NULLIF(h.application_name, ''), 'user ' || h.usename, h.state), ')') END, ' has') AS description \
           FROM waits AS w JOIN chain AS b ON b.waiter = w.pid LEFT JOIN sessions AS h ON h.pid = b.pid \
           WHERE CASE WHEN w.is_own OR w.is_own_table THEN EXISTS (\
               SELECT 1 FROM chain WHERE waiter = w.pid AND pid NOT IN (SELECT pid FROM sessions WHERE is_own)) \
             ELSE w.locktype <> 'advisory' AND w.usename IN (SELECT usename FROM sessions WHERE is_own) END \
           ORDER BY in_application, cardinality(pg_blocking_pids(b.pid)) > 0, w.waitstart LIMIT 1\
         )) AS l ON true",
        tables = store.tables().literals(),
    )
}

/// Without further privileges, MySQL shows only the waits for table locks, and not their holders.
fn mysql() -> String {
    format!(
        "SELECT CAST(@@global.read_only AS SIGNED) AS is_read_only, CAST(MAX(time) * 1000000 AS SIGNED) AS waited, \
         1 AS blocks_reads, 0 AS in_application, \
         CAST(CONCAT('another session (', MAX(state), ')') AS CHAR) AS description \
         FROM information_schema.processlist WHERE db = DATABASE() AND state LIKE 'Waiting for % lock' AND time >= {WAIT_SECONDS}"
    )
}

/// Obstacles to the service's work in a database that responds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DatabaseObstacles {
    /// The database refuses writes.
    pub(crate) read_only: bool,
    /// The longest wait, if it has lasted for some seconds.
    pub(crate) wait: Option<Wait>,
}

/// A session that waits for a lock or a standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wait {
    /// What the server says of the wait, such as `a lock that session 17 (psql, user bob, idle in transaction) has`.
    pub(crate) description: String,
    /// Whether the lock can delay reads of outbox's tables.
    pub(crate) blocks_reads: bool,
    /// Whether the waiting session belongs to the application, and the lock is not on a table of outbox. A handler may be using that session.
    pub(crate) in_application: bool,
    /// How long the session has waited.
    pub(crate) waited: Duration,
}

impl DatabaseObstacles {
    /// A short wait needs a person only together with one of the `others`. A wait of the application counts only if a consumer has a problem.
    pub(crate) fn problems(self, others: &[Problem]) -> Vec<Problem> {
        let concerns_consumer = others
            .iter()
            .any(|it| matches!(it.component(), Some(Component::Consumer(_))));
        let wait = self
            .wait
            .filter(|it| !it.in_application || concerns_consumer)
            .map(|wait| {
                let who = if wait.in_application {
                    "a statement of the application"
                } else {
                    "a statement"
                };
                let is_long = wait.waited >= Periods::current().late && !wait.in_application;
                let has_effect =
                    wait.blocks_reads || others.iter().any(|it| it.severity() == Severity::Error);
                Problem::new(
                    ProblemKind::DatabaseWait,
                    format!("{who} waits for {}", wait.description),
                )
                .lasting(wait.waited)
                .notice_if(!is_long && !has_effect)
            });
        let read_only =
            Problem::failure("the database takes no writes", "it is read-only").about("writes");
        wait.into_iter()
            .chain(self.read_only.then_some(read_only))
            .collect()
    }
}
