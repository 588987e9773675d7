//! Detects that the server has reached, or nearly reached, one of its limits on connections.

use std::time::Duration;

use sea_orm::DbErr;

use super::monitor::Monitor;
use crate::db::error::{Code, code};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether nine tenths of the connections that one of the server's limits allows are open.
///
/// Returns `false` behind a pooler, whose size is unknown. Also returns `false` if the monitor has never connected, so
/// that this check opens no further connection.
pub(super) async fn is_nearly_full(monitor: &Monitor) -> bool {
    if monitor.is_pooled() || monitor.epoch() == 0 {
        return false;
    }
    let Some(sessions) = monitor.dialect.sessions() else {
        return false;
    };
    let limits = sessions.connection_limits();
    let sql = format!(
        "SELECT used AS id FROM ({limits}) AS l WHERE allowed > 0 AND 10 * used >= 9 * allowed"
    );
    let reached = monitor.query(QUERY_TIMEOUT, &sql).await;
    reached.is_ok_and(|reached| !reached.is_empty())
}

/// Returns whether MySQL or PgBouncer has refused a connection because of a limit. A full PostgreSQL server shows only as
/// a time-out, because sqlx keeps trying to connect.
pub(super) fn is_server_full(error: &DbErr) -> bool {
    match code(error) {
        // These are the limits of the server, of each user, and of this account.
        Some(Code::MySql(number)) => matches!(number, 1040 | 1203 | 1226),
        Some(Code::Postgres(code)) => code == "08P01",
        _ => false,
    }
}
