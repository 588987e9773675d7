//! Asks MySQL and MariaDB about their settings, privileges and locks.

use sea_orm::Statement;

use super::MySql;
use crate::db::{
    dialect::{
        diagnostics::{DiagnosticSql, SettingCheck, WAIT_SECONDS},
        interface::Dialect,
        statement::mysql as statement,
    },
    tables::Tables,
};

impl DiagnosticSql for MySql {
    fn version_query(&self) -> &'static str {
        "SELECT CAST(CASE WHEN VERSION() LIKE '%Maria%' THEN VERSION() ELSE CONCAT('MySQL ', VERSION()) END AS CHAR) AS value"
    }

    fn durability_checks(&self) -> &'static [SettingCheck] {
        &[SettingCheck {
            query: "SELECT CAST(@@innodb_flush_log_at_trx_commit AS SIGNED) AS value",
            safe_values: &["1"],
            warning: "the server has `innodb_flush_log_at_trx_commit` other than 1: \
                a crash can lose committed transactions whose events \
             were published. Set it to 1",
        }]
    }

    /// Without further privileges, MySQL shows only the waits for table locks, and not the sessions that hold the locks.
    fn obstacles_query(&self, _tables: &Tables) -> Option<String> {
        Some(format!(
            "SELECT CAST(@@global.read_only AS SIGNED) AS is_read_only, CAST(MAX(time) * 1000000 AS SIGNED) AS waited, \
             1 AS blocks_reads, 0 AS in_application, \
             CAST(CONCAT('another session (', MAX(state), ')') AS CHAR) AS description \
             FROM information_schema.processlist WHERE db = DATABASE() AND state LIKE 'Waiting for % lock' \
             AND time >= {WAIT_SECONDS}"
        ))
    }

    /// MySQL shows the privileges of other users only to a user that can read the database `mysql`.
    fn public_grants_query(&self, tables: &Tables) -> Option<Statement> {
        let schema = self.database_name(tables);
        let sql = format!(
            "SELECT DISTINCT CAST(IF(grantee LIKE '''''@%', grantee, 'PUBLIC') AS CHAR) AS grantee, CAST(target AS \
             CHAR) AS target FROM (\
             SELECT grantee, privilege_type, '*.*' AS target FROM information_schema.user_privileges UNION ALL \
             SELECT grantee, privilege_type, CONCAT('`', table_schema, '`.*') FROM information_schema.schema_privileges \
             WHERE {schema} LIKE table_schema UNION ALL \
             SELECT grantee, privilege_type, table_name FROM information_schema.table_privileges \
             WHERE table_schema = {schema} AND table_name IN ({})) AS p \
             WHERE (grantee LIKE '''''@%' OR grantee = '''PUBLIC''@''''') \
             AND privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE')",
            tables.literals()
        );
        Some(statement(sql, vec![]))
    }
}
