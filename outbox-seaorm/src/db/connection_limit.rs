//! Compares the connections that a process can need with the database's limits, for the health report.

use std::sync::Once;

use outbox_core::error::StoreError;

use super::{Db, clock::Clock, dialect::sql, pools::ConnectionUsage};

const READ: &str = "read the database's connection limit";
const REMEDY: &str =
    "raise the limit, or lower `max_connections` in `SeaOrm::builder` or in the application's pool";
/// A process counts as ended when its last heartbeat is this old.
const HEARTBEAT_EXPIRY_MICROS: i64 = 60_000_000;

/// One of the database's limits on connections, such as that of the server or of the role.
struct ConnectionLimit {
    name: String,
    /// The value of the limit. It is zero or negative if the limit is not set.
    allowed: i64,
    /// The open connections that count towards the limit, including those of this process.
    used: i64,
}

impl ConnectionLimit {
    /// Returns the text of a health problem if the limit is too low for the open connections of other clients plus the
    /// most connections that this process can need.
    fn problem(&self, own: &ConnectionUsage) -> Option<String> {
        let Self {
            name,
            allowed,
            used,
        } = self;
        let others = (used - i64::from(own.open)).max(0);
        let need = i64::from(own.max);
        if others + need <= *allowed {
            return None;
        }
        Some(format!(
            "{name} allows {allowed} connections, others have {others}, and this process can need {need}: {REMEDY}"
        ))
    }
}

/// Returns the text of a health problem if one of the database's limits is too low for the open connections of other
/// clients plus the most connections that this process can need.
///
/// The first call also logs a warning if a limit is too low for all processes at their maximum. The health report does
/// not show that case, because processes rarely reach their maxima at the same time.
pub(crate) async fn check(db: &Db, warning: &Once) -> Result<Option<String>, StoreError> {
    let limits = read_limits(db).await?;
    if !warning.is_completed()
        && let Some(lowest) = limits.iter().min_by_key(|limit| limit.allowed)
    {
        let maxima = maxima(db).await?;
        warning.call_once(|| warn_if_exceeded(lowest, &maxima));
    }
    let own = db.connections.usage();
    // The most specific limit comes last in the list, and is the one to report.
    Ok(limits.iter().rev().find_map(|limit| limit.problem(&own)))
}

/// Reads the database's limits on connections, without those that are turned off.
async fn read_limits(db: &Db) -> Result<Vec<ConnectionLimit>, StoreError> {
    let Some(sessions) = db.dialect().sessions() else {
        return Ok(Vec::new());
    };
    let query = db.statement(sql!("{sessions.connection_limits()}"));
    let mut limits = db
        .fetch(READ, query, |row| {
            Ok(ConnectionLimit {
                name: row.get("name")?,
                allowed: row.get("allowed")?,
                used: row.get("used")?,
            })
        })
        .await?;
    limits.retain(|limit| limit.allowed > 0);
    Ok(limits)
}

fn warn_if_exceeded(limit: &ConnectionLimit, maxima: &[i64]) {
    let ConnectionLimit { name, allowed, .. } = limit;
    let processes = maxima.len();
    let sum: i64 = maxima.iter().sum();
    if processes > 1 && sum > *allowed {
        tracing::warn!(
            "{name} allows {allowed} connections, and the {processes} processes of this database can need {sum}: {REMEDY}. \
             A killed process counts until its heartbeat expires"
        );
    }
}

/// Reads, for each running process that uses no pooler, the most connections that the process can need.
async fn maxima(db: &Db) -> Result<Vec<i64>, StoreError> {
    let now = db.micros_or_zero(db.dialect().now(&Clock::Database));
    let heartbeat_at = db.micros_or_zero("heartbeat_at");
    let sql = sql!(
        "SELECT DISTINCT pool_id, max_connections FROM {db.tables().process} \
         WHERE max_connections > 0 AND stopped_at IS NULL AND {now} - {heartbeat_at} < {HEARTBEAT_EXPIRY_MICROS}"
    );
    db.fetch(READ, db.statement(sql), |row| row.get("max_connections"))
        .await
}
