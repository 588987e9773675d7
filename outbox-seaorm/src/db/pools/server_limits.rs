//! The server's limits on connections.

use std::time::Duration;

use sea_orm::{DbBackend, DbErr};

use super::monitor::Monitor;
use crate::db::error::{Code, code};

/// One row per limit: its name, its value, and the open connections that count towards it.
///
/// No rows unless outbox has opened this session. Behind a pooler, the pooler's size counts.
pub(crate) const POSTGRES: &str = "WITH open AS (SELECT usename, datname FROM pg_stat_activity WHERE datname IS NOT NULL AND usename IS NOT NULL) \
    SELECT * FROM (SELECT 'the server''s `max_connections`', current_setting('max_connections')::bigint \
      - current_setting('superuser_reserved_connections')::bigint, (SELECT COUNT(*) FROM open) \
    UNION ALL SELECT 'the role''s `CONNECTION LIMIT`', rolconnlimit, (SELECT COUNT(*) FROM open WHERE usename = rolname) \
      FROM pg_roles WHERE rolname = session_user AND NOT rolsuper \
    UNION ALL SELECT 'the database''s `CONNECTION LIMIT`', datconnlimit, (SELECT COUNT(*) FROM open WHERE open.datname = d.datname) \
      FROM pg_database AS d WHERE d.datname = current_database() AND current_setting('is_superuser') = 'off') AS limits(name, allowed, used) \
    WHERE (SELECT reset_val FROM pg_settings WHERE name = 'application_name') LIKE 'outbox %'";
/// Without the privilege `PROCESS`, the list has only the user's own connections.
pub(crate) const MYSQL: &str = "SELECT 'the server''s `max_connections`' AS name, CAST(@@max_connections AS SIGNED) AS allowed, COUNT(*) AS used \
      FROM information_schema.processlist \
    UNION ALL SELECT '`max_user_connections`', CAST(@@max_user_connections AS SIGNED), COUNT(*) \
      FROM information_schema.processlist WHERE user = SUBSTRING_INDEX(USER(), '@', 1)";

/// Whether nine tenths of a limit are in use. `false` behind a pooler, and if the monitor was never connected.
pub(super) async fn is_nearly_full(monitor: &Monitor) -> bool {
    if monitor.is_pooled() || monitor.epoch() == 0 {
        return false;
    }
    let limits = match monitor.user.get_database_backend() {
        DbBackend::Postgres => POSTGRES,
        _ => MYSQL,
    };
    let sql = format!(
        "SELECT used AS id FROM ({limits}) AS l WHERE allowed > 0 AND 10 * used >= 9 * allowed"
    );
    let reached = monitor.query(Duration::from_secs(5), &sql).await;
    reached.is_ok_and(|reached| !reached.is_empty())
}

/// Whether MySQL or PgBouncer has refused a connection because of a limit.
pub(super) fn is_server_full(error: &DbErr) -> bool {
    match code(error) {
        Some(Code::MySql(number)) => matches!(number, 1040 | 1203 | 1226),
        Some(Code::Postgres(code)) => code == "08P01",
        _ => false,
    }
}
