//! Asks MySQL and MariaDB about their settings, privileges and locks.

use outbox_macros::sql;

use super::MySql;
use crate::db::{
    dialect::fragment::Fragment,
    dialect::{
        diagnostics::{ControlFile, DiagnosticSql, SettingCheck, WAIT_SECONDS},
        interface::Dialect,
    },
    tables::Tables,
};

impl DiagnosticSql for MySql {
    /// A replica has another `server_id`, and the restore of a dump creates the tables again. The upper bits of
    /// `UUID_SHORT` are the server's start, which no other function returns without a privilege or a rounding error.
    fn server_query(&self, tables: &Tables, _: ControlFile) -> Option<sea_orm::Statement> {
        let sql = "SELECT identity, identity AS run, started FROM (SELECT CAST(CONCAT_WS(' ', @@server_id, (SELECT UNIX_TIMESTAMP(create_time) FROM information_schema.tables \
                   WHERE table_schema = COALESCE(?, DATABASE()) AND table_name = ? LIMIT 1)) AS CHAR) AS identity, \
                   CAST(UUID_SHORT() >> 24 AS CHAR) AS started) AS server";
        let values = [
            tables.schema.clone().into(),
            tables.installation.name.clone().into(),
        ];
        Some(sea_orm::Statement::from_sql_and_values(
            sea_orm::DbBackend::MySql,
            sql,
            values,
        ))
    }

    fn server_mark(&self) -> Option<&'static str> {
        Some("CAST(@@server_id + 1 AS SIGNED)")
    }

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
    fn obstacles_query(&self, _tables: &Tables) -> Option<Fragment> {
        Some(sql!(
            "SELECT CAST(@@global.read_only AS SIGNED) AS is_read_only, CAST(MAX(time) * 1000000 AS SIGNED) AS waited, \
             1 AS blocks_reads, 0 AS in_application, \
             CAST(CONCAT('another session (', MAX(state), ')') AS CHAR) AS description \
             FROM information_schema.processlist WHERE db = DATABASE() AND state LIKE 'Waiting for % lock' \
             AND time >= {WAIT_SECONDS}"
        ))
    }

    /// Anonymous accounts have an empty name, and MariaDB has the role `PUBLIC`. A grant on a whole database also concerns
    /// the application's tables, so it is not revocable.
    ///
    /// MySQL shows the privileges of other users only to a user that can read the database `mysql`.
    fn public_grants_query(&self, tables: &Tables) -> Option<String> {
        let schema = self.database_name(tables).into_text();
        let this_user = "CONCAT('''', REPLACE(CURRENT_USER(), '@', '''@'''), '''')";
        let on_own_tables = |view| {
            format!(
                "SELECT grantee, privilege_type, is_grantable, CONCAT('`', table_schema, '`.`', table_name, '`'), 1 \
                 FROM information_schema.{view} WHERE table_schema = {schema} AND table_name LIKE '%outbox%' \
                 AND CAST(LOWER(table_name) AS BINARY) IN (SELECT CAST(LOWER(m.table_name) AS BINARY) FROM {} AS m)",
                tables.migration
            )
        };
        Some(format!(
            "WITH granted (account, privilege, is_grantable, target, is_on_table) AS (\
               SELECT grantee, privilege_type, is_grantable, '*.*', 0 FROM information_schema.user_privileges UNION ALL \
               SELECT grantee, privilege_type, is_grantable, CONCAT('`', table_schema, '`.*'), 0 \
               FROM information_schema.schema_privileges WHERE {schema} LIKE table_schema UNION ALL {} UNION ALL {}\
             ), exposed AS (\
               SELECT DISTINCT IF(account LIKE '''''@%', account, 'PUBLIC') AS name, target, is_on_table FROM granted \
               WHERE (account LIKE '''''@%' OR account = '''PUBLIC''@''''') AND account <> {this_user} \
               AND privilege IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE', 'DROP', 'ALTER', 'TRIGGER')\
             ) SELECT CAST(name AS CHAR) AS grantee, CAST(CONCAT('REVOKE ALL ON ', target, ' FROM ', name) AS CHAR) AS revocation, \
               CAST(is_on_table = 1 AND EXISTS (\
                 SELECT 1 FROM granted WHERE account = {this_user} AND is_grantable = 'YES' AND is_on_table = 0\
               ) AS SIGNED) AS is_revocable FROM exposed",
            on_own_tables("table_privileges"),
            on_own_tables("column_privileges")
        ))
    }
}
