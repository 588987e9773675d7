//! Asks PostgreSQL about its settings, privileges and locks.

use std::time::Duration;

use outbox_macros::sql;
use sea_orm::{DbBackend, Statement, Value};
use uuid::Uuid;

use super::Postgres;
use crate::db::{
    clock::duration_micros,
    dialect::{
        diagnostics::{ControlFile, DiagnosticSql, SettingCheck, WAIT_SECONDS},
        fragment::Fragment,
        statement::portable,
    },
    tables::{Table, Tables},
};

/// The pattern that matches the `application_name` of outbox's sessions.
const OWN: &str = "outbox (handlers|system|monitor)";

/// The time at which the server's statistics have begun, in milliseconds. A clean stop saves them. Each recovery resets them: after
/// a crash, and in a standby. Of all statistics, those of the archiver are reset by hand least often.
const RUN_START: &str = "CAST(date_part('epoch', COALESCE((pg_stat_get_archiver()).stats_reset, pg_postmaster_start_time())) * 1000 AS bigint)";

impl DiagnosticSql for Postgres {
    /// A promotion changes the timeline, and a restore of a dump or a template changes an object id. Until the first
    /// checkpoint after a promotion, only the record of the recovery has the new timeline. Without the timeline, a crash looks like
    /// a failover.
    fn server_query(&self, tables: &Tables, control_file: ControlFile) -> Option<Statement> {
        let timeline = match control_file {
            ControlFile::Readable => {
                "GREATEST((pg_control_checkpoint()).timeline_id, (pg_control_recovery()).min_recovery_end_timeline)"
            }
            ControlFile::Denied => RUN_START,
        };
        let sql = format!(
            "SELECT CONCAT({timeline}, objects) AS identity, CONCAT({RUN_START}, objects) AS run, \
             EXTRACT(EPOCH FROM pg_postmaster_start_time())::text AS started \
             FROM CONCAT(' ', (SELECT oid FROM pg_database WHERE datname = current_database()), ' ', \
             (SELECT tableoid FROM {} LIMIT 1)) AS objects",
            tables.installation
        );
        Some(Statement::from_string(sea_orm::DbBackend::Postgres, sql))
    }

    fn server_mark(&self) -> Option<&'static str> {
        Some(RUN_START)
    }

    /// The server plans this much faster than a union. The error quotes the name of the missing setting.
    fn or_fail(&self, condition: &Fragment, why: &'static str) -> Fragment {
        sql!("CASE WHEN {condition} THEN true ELSE current_setting('outbox: {why}') = '' END")
    }

    fn version_query(&self) -> &'static str {
        "SELECT 'PostgreSQL ' || current_setting('server_version') AS value"
    }

    fn durability_checks(&self) -> &'static [SettingCheck] {
        &[
            SettingCheck {
                // Neon stores each commit on other servers, and its users cannot change the setting.
                query: "SELECT CASE WHEN current_setting('neon.timeline_id', true) <> '' THEN 'on' ELSE current_setting('fsync') END AS value",
                safe_values: &["on"],
                warning: "PostgreSQL has `fsync = off`: a crash of its host can destroy the database. Set it to `on`",
            },
            SettingCheck {
                query: "SELECT reset_val AS value FROM pg_settings WHERE name = 'synchronous_commit'",
                safe_values: &["on", "remote_apply", "remote_write", "local"],
                warning: "PostgreSQL has `synchronous_commit = off`: \
                    a crash can lose committed transactions whose events were published. \
                 Set it to `on`",
            },
        ]
    }

    fn obstacles_query(&self, tables: &Tables) -> Option<Fragment> {
        Some(Fragment::trusted(obstacles(tables)))
    }

    /// Only a privileged user sees when another user's transaction began, and a standby does not report that time. Without
    /// it, the query asks for more transactions since the snapshot. A write in another database also holds the snapshots of
    /// this one back.
    fn old_snapshot_query(&self, tables: &Tables, min_age: Duration) -> Option<Statement> {
        const MANY: u32 = 1000;
        let query = sql!(
            "SELECT session FROM (\
               SELECT concat(CASE WHEN datname IS NULL THEN 'standby ' ELSE 'session ' END, pid, ' (', \
                   concat_ws(', ', NULLIF(application_name, ''), 'user ' || usename, state), ')'), \
                 backend_xmin, backend_xid, xact_start \
               FROM pg_stat_activity WHERE usename IS NOT NULL AND pid <> pg_backend_pid() \
                 AND (datname IS NULL OR datname = current_database() OR backend_xid IS NOT NULL) \
               UNION ALL SELECT 'replication slot ' || slot_name, xmin, NULL, NULL FROM pg_replication_slots \
               UNION ALL SELECT 'prepared transaction ' || gid, NULL, transaction, prepared FROM pg_prepared_xacts\
             ) AS holders (session, oldest_seen, own_id, began), GREATEST(age(oldest_seen), age(own_id)) AS later_transactions \
             WHERE later_transactions >= {MANY} \
               AND COALESCE(began < now() - ${duration_micros(min_age)} * INTERVAL '1 microsecond', \
                 later_transactions >= {10 * MANY}) \
               AND pg_stat_get_dead_tuples(to_regclass(${tables.queue.to_string()})) >= {MANY} \
             ORDER BY later_transactions DESC, age(own_id) DESC NULLS LAST, began LIMIT 1"
        );
        Some(portable(DbBackend::Postgres, &query.sql, query.values))
    }

    fn contention_query(&self) -> Option<&'static str> {
        Some(CONTENTION)
    }

    fn silence_queries(&self, tables: &Tables) -> Vec<Fragment> {
        vec![
            sql!("{REACHED_LIMIT}"),
            Fragment::trusted(missing_privilege(tables)),
        ]
    }

    /// The probe must not wait. So the UPDATE skips the row if the process has locked it to write a heartbeat, and the
    /// commit does not wait for a standby server.
    fn write_probe(&self, table: &Table, process: Uuid) -> Fragment {
        sql!(
            "UPDATE {table} SET status = status WHERE id IN (SELECT id FROM {table} \
             WHERE id = ${process} FOR UPDATE SKIP LOCKED) \
             AND set_config('synchronous_commit', 'off', true) IS NOT NULL"
        )
    }

    fn public_grants_query(&self, tables: &Tables) -> Option<String> {
        Some(public_grants(tables))
    }

    fn revoke_public_grants(&self, tables: &Tables) -> Option<String> {
        Some(format!(
            "DO $revoke$ DECLARE entry record; BEGIN FOR entry IN\n{}\n\
             LOOP IF entry.is_revocable = 1 THEN EXECUTE entry.revocation; END IF; END LOOP; END $revoke$",
            public_grants(tables)
        ))
    }

    fn row_security_query(&self, tables: &Tables) -> Option<Statement> {
        let sql = "SELECT name FROM unnest(string_to_array(?, ',')) AS name \
                   WHERE row_security_active(to_regclass(name)::oid) LIMIT 1";
        Some(portable(DbBackend::Postgres, sql, vec![table_list(tables)]))
    }
}

/// Returns the quoted names of all tables as one parameter, separated by commas.
fn table_list(tables: &Tables) -> Value {
    let names: Vec<_> = tables.all().map(|(table, _)| table.to_string()).collect();
    names.join(",").into()
}

/// Returns the query for the rights of `PUBLIC` and of anonymous roles.
///
/// PostgreSQL does not mark a role as anonymous. The query matches the names that PostgREST, Supabase and Neon give to the
/// roles of web clients. A role with a similar name counts unless it can log in, because a service can have such a name.
///
/// | CTE | has |
/// |---|---|
/// | `own_table`, `own_object` | outbox's tables; these tables and their sequences |
/// | `granted` | the grants on these objects, and on their columns |
/// | `exposed` | those grants that go to `PUBLIC` or to an anonymous role |
/// | `dependent` | the sessions of outbox that would lose their rights with these grants. Nothing is then revocable |
///
/// The last part finds the rights that an anonymous role inherits from another role.
fn public_grants(tables: &Tables) -> String {
    let migration = &tables.migration;
    format!(
        "WITH anonymous AS (
    SELECT oid, quote_ident(rolname) AS name FROM pg_roles WHERE rolname NOT IN (current_user, session_user) AND (
        rolname IN ('anon', 'anonymous', 'web_anon', 'authenticated')
        OR NOT rolcanlogin AND rolname ~ '(^|_)anon(ymous)*($|_)')
), own_table AS (
    SELECT oid FROM pg_class WHERE relname IN (SELECT table_name::name FROM {migration} WHERE table_name LIKE '%outbox%')
        AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = '{migration}'::regclass)
), own_object AS (
    SELECT oid FROM own_table UNION SELECT objid FROM pg_depend JOIN pg_class AS c ON c.oid = objid AND c.relkind = 'S'
    WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_class'::regclass AND refobjid IN (SELECT oid FROM own_table)
), granted AS (
    SELECT DISTINCT oid, format('%s.%I', relnamespace::regnamespace, relname) AS object, relowner, grantor, grantee
    FROM own_object JOIN pg_class AS c USING (oid),
        LATERAL (SELECT relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = c.oid) AS lists (acl), aclexplode(acl)
    WHERE grantee <> relowner
), exposed AS (
    SELECT granted.*, COALESCE(name, 'PUBLIC') AS name FROM granted LEFT JOIN anonymous ON anonymous.oid = grantee
    WHERE grantee = 0 OR name IS NOT NULL
), dependent AS (
    SELECT FROM pg_stat_get_activity(NULL) AS s, exposed JOIN own_table USING (oid)
    WHERE s.datid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND s.application_name ~ '{OWN}'
        AND (exposed.grantee = 0 OR pg_has_role(s.usesysid, exposed.grantee, 'USAGE'))
        AND NOT pg_has_role(s.usesysid, exposed.relowner, 'USAGE') AND NOT EXISTS (
            SELECT FROM granted WHERE granted.oid = exposed.oid AND granted.grantee NOT IN (SELECT grantee FROM exposed)
                AND pg_has_role(s.usesysid, granted.grantee, 'USAGE'))
)
SELECT name AS grantee, format(
        CASE WHEN grantor = relowner THEN '%s' ELSE 'SET ROLE %2$s; %1$s; RESET ROLE' END,
        format('REVOKE ALL ON %s FROM %s CASCADE', string_agg(object, ', ' ORDER BY object), name), grantor::regrole
    ) AS revocation,
    (grantor = relowner AND pg_has_role(relowner, 'USAGE') AND NOT EXISTS (SELECT FROM dependent))::int AS is_revocable
FROM exposed GROUP BY name, grantor, relowner
UNION ALL
SELECT name, format('REVOKE %s FROM %s', roleid::regrole, name), 0 FROM anonymous JOIN pg_auth_members ON member = anonymous.oid
WHERE NOT EXISTS (SELECT FROM exposed) AND pg_has_role(member, roleid, 'USAGE') AND EXISTS (
    SELECT FROM own_table WHERE has_any_column_privilege(roleid, own_table.oid, 'SELECT, INSERT, UPDATE')
        OR has_table_privilege(roleid, own_table.oid, 'DELETE, TRUNCATE, TRIGGER'))"
    )
}

/// The query for the handlers that wait for each other's rows. Only a lock of the type `tuple` names the row's table.
const CONTENTION: &str = "\
    WITH handlers AS (SELECT pid FROM pg_stat_activity \
      WHERE datname = current_database() AND application_name ~ 'outbox handlers'), \
    locks AS (SELECT pid, locktype, relation, granted FROM pg_locks WHERE pid IN (SELECT pid FROM handlers)) \
    SELECT COUNT(*) AS waiting, (SELECT MIN(relation::regclass::text) FROM locks WHERE locktype = 'tuple') AS name \
    FROM locks WHERE NOT granted AND locktype IN ('tuple', 'transactionid') \
      AND pg_blocking_pids(pid) <@ ARRAY(SELECT pid FROM handlers)";

/// The query for a connection limit that is reached: of a role with sessions in this database, of the database, or of
/// the server.
const REACHED_LIMIT: &str = "\
    WITH s AS (SELECT usename, datname, application_name FROM pg_stat_activity WHERE usename IS NOT NULL \
    AND datname IS NOT NULL), \
    limits AS (\
      SELECT 'role ' || rolname AS owner, rolconnlimit AS most, rolname, NULL::name AS datname FROM pg_roles \
        WHERE rolconnlimit >= 0 AND rolname IN (SELECT usename FROM s WHERE datname = current_database()) \
      UNION ALL SELECT 'the database', datconnlimit, NULL, datname FROM pg_database \
      WHERE datname = current_database() AND datconnlimit >= 0 \
      UNION ALL SELECT 'the server', current_setting('max_connections')::int - \
      current_setting('superuser_reserved_connections')::int - COALESCE(current_setting('reserved_connections', true)::int, 0), NULL, NULL) \
    SELECT concat(owner, ' has reached its connection limit of ', most, '; most connections are of `', \
      mode() WITHIN GROUP (ORDER BY application_name), '`') AS reason FROM limits AS l \
    JOIN s ON s.usename = COALESCE(l.rolname, s.usename) AND s.datname = COALESCE(l.datname, s.datname) \
    GROUP BY owner, most HAVING COUNT(*) >= most LIMIT 1";

/// Returns the query for a role of outbox's sessions that cannot write heartbeats, for lack of a privilege or because of
/// row-level security.
///
/// The query skips a role that may not write the table at all. Such a role can belong to an operator, or to a service with
/// other tables.
fn missing_privilege(tables: &Tables) -> String {
    format!(
        "SELECT reason FROM (SELECT CASE \
           WHEN NOT has_table_privilege(r.oid, c.oid, p.name) \
             THEN concat('role ', r.rolname, ' lacks the privilege ', p.name, ' on ', c.relname) \
           WHEN c.relrowsecurity AND NOT (r.rolsuper OR r.rolbypassrls) \
             AND (c.relforcerowsecurity OR NOT pg_has_role(r.oid, c.relowner, 'USAGE')) \
             THEN concat('row-level security can hide the rows of ', c.relname, ' from role ', r.rolname) END AS reason \
         FROM pg_stat_activity AS a JOIN pg_roles AS r ON r.oid = a.usesysid, pg_class AS c, \
           unnest(ARRAY['SELECT', 'INSERT', 'UPDATE']) AS p(name) \
         WHERE a.datname = current_database() AND a.application_name ~ '{OWN}' \
         AND has_table_privilege(r.oid, c.oid, 'INSERT, UPDATE, DELETE') \
           AND c.oid = (SELECT tableoid FROM {} LIMIT 1)) AS reasons WHERE reason IS NOT NULL LIMIT 1",
        tables.process
    )
}

/// Returns the query for the read-only mode and for one long wait. The query prefers, in this order:
///
/// 1. A commit that waits for a standby, because such a commit keeps its locks.
/// 2. The longest wait in a session of outbox, or for a table of outbox, unless only outbox's sessions cause the wait.
/// 3. The longest wait of another session of outbox's role.
///
/// The description names the session at the end of the chain of waiting sessions. Only a privileged user sees the state of
/// another user's session.
fn obstacles(tables: &Tables) -> String {
    format!(
        "WITH RECURSIVE sessions AS (\
           SELECT pid, usename, application_name, state, wait_event, state_change, COALESCE(application_name ~ \
           '{OWN}', false) AS is_own \
           FROM pg_stat_activity WHERE datname = current_database()\
         ), standby AS (\
             SELECT * FROM sessions WHERE wait_event = 'SyncRep' \
             AND state_change < clock_timestamp() - INTERVAL '{WAIT_SECONDS} s'\
         ), waits AS (\
           SELECT w.pid, w.waitstart, w.locktype, c.relname, a.usename, a.is_own, \
             COALESCE(c.relname IN ({tables}), false) AS is_own_table \
           FROM pg_locks AS w JOIN sessions AS a ON a.pid = w.pid \
           LEFT JOIN pg_class AS c ON c.oid = COALESCE(w.relation, \
             (SELECT t.relation FROM pg_locks AS t WHERE t.pid = w.pid AND t.locktype = 'tuple' LIMIT 1)) \
           WHERE NOT EXISTS (SELECT 1 FROM standby) AND NOT w.granted \
           AND w.waitstart < clock_timestamp() - INTERVAL '{WAIT_SECONDS} s'\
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
        tables = tables.literals(),
    )
}
