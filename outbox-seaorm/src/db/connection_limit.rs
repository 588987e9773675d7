//! Compares the connections that a process can need with the database's limits.

use std::sync::Once;

use outbox_core::error::StoreError;
use sea_orm::DbBackend;

use super::{
    Db,
    clock::Clock,
    pools::server_limits::{MYSQL, POSTGRES},
};

const READ: &str = "read the database's connection limit";
const REMEDY: &str =
    "raise the limit, or lower `max_connections` in `SeaOrm::builder` or in the application's pool";
/// A process without a heartbeat for so many microseconds has ended.
const SILENT: i64 = 60_000_000;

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
