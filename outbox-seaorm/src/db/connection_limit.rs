//! Compares the connections that a process can need with the database's limits.

use std::sync::Once;

use outbox_core::error::StoreError;
use sea_orm::DbBackend;

use super::{Db, clock::Clock};

const READ: &str = "read the database's connection limit";
const REMEDY: &str =
    "raise the limit, or lower `max_connections` in `SeaOrm::builder` or in the application's pool";
/// A process without a heartbeat for so many microseconds has ended.
const SILENT: i64 = 60_000_000;

/// One row per limit: its name, its value, and the open connections that count towards it.
///
/// No rows unless outbox has opened this session. Behind a pooler, the pooler's size counts.
const POSTGRES: &str = "WITH open AS (SELECT usename, datname FROM pg_stat_activity WHERE datname IS NOT NULL AND usename IS NOT NULL) \
    SELECT * FROM (SELECT 'the server''s `max_connections`', current_setting('max_connections')::bigint \
      - current_setting('superuser_reserved_connections')::bigint, (SELECT COUNT(*) FROM open) \
    UNION ALL SELECT 'the role''s `CONNECTION LIMIT`', rolconnlimit, (SELECT COUNT(*) FROM open WHERE usename = rolname) \
      FROM pg_roles WHERE rolname = session_user AND NOT rolsuper \
    UNION ALL SELECT 'the database''s `CONNECTION LIMIT`', datconnlimit, (SELECT COUNT(*) FROM open WHERE open.datname = d.datname) \
      FROM pg_database AS d WHERE d.datname = current_database() AND current_setting('is_superuser') = 'off') AS limits(name, allowed, used) \
    WHERE (SELECT reset_val FROM pg_settings WHERE name = 'application_name') LIKE 'outbox %'";
/// Without the privilege `PROCESS`, the list has only the user's own connections.
const MYSQL: &str = "SELECT 'the server''s `max_connections`' AS name, CAST(@@max_connections AS SIGNED) AS allowed, COUNT(*) AS used \
      FROM information_schema.processlist \
    UNION ALL SELECT '`max_user_connections`', CAST(@@max_user_connections AS SIGNED), COUNT(*) \
      FROM information_schema.processlist WHERE user = SUBSTRING_INDEX(USER(), '@', 1)";

/// Returns the problem if this process's maximum does not fit beside the connections that are open now.
///
/// The first call also warns if the maxima of all processes do not fit. That is no problem of health, because processes
/// rarely reach their maxima together.
pub(crate) async fn check(db: &Db, warning: &Once) -> Result<Option<String>, StoreError> {
    let sql = match db.dialect().backend() {
        DbBackend::Postgres => POSTGRES,
        DbBackend::MySql => MYSQL,
        _ => return Ok(None),
    };
    let limits = db
        .fetch(READ, db.sql(sql, vec![]), |row| {
            Ok((
                row.get::<String>("name")?,
                row.get::<i64>("allowed")?,
                row.get::<i64>("used")?,
            ))
        })
        .await?;
    let lowest = limits
        .iter()
        .filter(|limit| limit.1 > 0)
        .min_by_key(|limit| limit.1);
    if let Some((name, limit, _)) = lowest.filter(|_| !warning.is_completed()) {
        let maxima = maxima(db).await?;
        let (processes, sum) = (maxima.len(), maxima.iter().sum::<i64>());
        warning.call_once(|| {
            if processes > 1 && sum > *limit {
                tracing::warn!("{name} allows {limit} connections, and the {processes} processes of this database can need {sum}: {REMEDY}");
            }
        });
    }
    let (own, need) = db.connections.usage();
    // The most specific limit comes last.
    Ok(limits.into_iter().rev().find_map(|(name, limit, open)| {
        let others = (open - i64::from(own)).max(0);
        (limit > 0 && others + i64::from(need) > limit).then(|| {
            format!(
                "{name} allows {limit} connections, others have {others}, and this process can need {need}: {REMEDY}"
            )
        })
    }))
}

/// The most connections of each running process that uses no pooler.
async fn maxima(db: &Db) -> Result<Vec<i64>, StoreError> {
    let dialect = db.dialect();
    let sql = format!(
        "SELECT DISTINCT pool_id, max_connections FROM {} WHERE max_connections > 0 AND stopped_at IS NULL AND {} - {} < {SILENT}",
        db.tables().process,
        dialect.micros(&dialect.now(&Clock::Database)),
        dialect.micros("heartbeat_at")
    );
    db.fetch(READ, db.sql(&sql, vec![]), |row| row.get("max_connections"))
        .await
}
