//! Creates, inspects and upgrades the tables on SQLite.

use std::ops::RangeInclusive;

use sea_orm::{DatabaseTransaction, DbErr, Statement};

use super::Sqlite;
use crate::db::{
    dialect::{
        query::{Query, Task},
        schema::{ColumnType, SchemaSql, StepSql, TableComment},
        statement::sqlite as statement,
        types::Types,
    },
    tables::{NameRules, Table, Tables},
};

/// The tables are strict, so that a row edited by hand keeps its columns' types.
const TYPES: Types = Types {
    // Without AUTOINCREMENT, SQLite would use the highest key again after its row is deleted.
    serial: "INTEGER PRIMARY KEY AUTOINCREMENT",
    number: "INTEGER",
    count: "INTEGER",
    id: "BLOB",
    // A time is stored as microseconds since 1970.
    time: "INTEGER",
    name: "TEXT",
    long_name: "TEXT",
    state: "TEXT",
    message_id: "BLOB NOT NULL CHECK (length(message_id) = 16)",
    event_type: "TEXT",
    subject: "TEXT",
    key: "TEXT",
    headers: "TEXT",
    payload: "BLOB NOT NULL",
    bytes: "BLOB",
    table: " STRICT",
    keyed_table: " STRICT, WITHOUT ROWID",
    queue: " STRICT",
};

impl SchemaSql for Sqlite {
    fn name_rules(&self) -> NameRules {
        NameRules {
            quote_mark: '"',
            has_schemas: false,
        }
    }

    fn table_comment(&self, _table: &Table, _comment: &str) -> Option<TableComment> {
        None
    }

    fn add_column(
        &self,
        _tables: &Tables,
        table: &Table,
        name: &str,
        column_type: ColumnType,
    ) -> StepSql {
        StepSql::unless(
            format!(
                "SELECT 1 FROM pragma_table_info('{}') WHERE name = '{name}'",
                table.name
            ),
            format!(
                "ALTER TABLE {table} ADD COLUMN {name} {}",
                column_type.sqlite
            ),
        )
    }

    fn add_index(
        &self,
        _tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
        condition: Option<&str>,
    ) -> StepSql {
        let partial = condition
            .map(|condition| format!(" WHERE {condition}"))
            .unwrap_or_default();
        let quoted = self.name_rules().quote(name);
        StepSql::unless(
            format!(
                "SELECT 1 FROM pragma_index_list('{}') WHERE name = '{name}'",
                table.name
            ),
            format!("CREATE INDEX {quoted} ON {table} ({columns}){partial}"),
        )
    }

    fn replace_index(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
    ) -> Vec<String> {
        let drop = format!("DROP INDEX IF EXISTS {}", self.name_rules().quote(name));
        [
            vec![drop],
            self.add_index(tables, table, name, columns, None)
                .statements,
        ]
        .concat()
    }

    /// Before SQLite 3.42, `unixepoch('subsec')` is NULL. The error of a constraint is the only one with a chosen text.
    fn script_guard(&self) -> &'static [&'static str] {
        &[
            r#"CREATE TABLE IF NOT EXISTS outbox_guard (now CONSTRAINT "outbox needs SQLite 3.42 or newer" CHECK (now IS NOT NULL))"#,
            "INSERT INTO outbox_guard VALUES (unixepoch('subsec'))",
            "DROP TABLE outbox_guard",
        ]
    }

    fn list_tables(&self) -> &'static str {
        "SELECT NULL AS schema_name, NULL AS own, name FROM sqlite_master WHERE type = 'table' ORDER BY 3"
    }

    fn has_private_databases(&self) -> bool {
        true
    }

    /// The switch to WAL mode fails at once if another connection uses the file, so the migration tries again soon.
    fn migration_pause_millis(&self) -> RangeInclusive<u64> {
        5..=50
    }

    /// In WAL mode, readers and the writer do not wait for each other. The file keeps the mode for all later connections.
    fn migration_setup(&self) -> Option<&'static str> {
        Some("PRAGMA journal_mode = WAL")
    }

    fn types(&self) -> &'static Types {
        &TYPES
    }

    fn list_columns(&self, tables: &Tables) -> Statement {
        let sql = format!(
            "SELECT t.name AS table_name, c.name AS column_name, NULL AS other_schema \
             FROM sqlite_schema AS t CROSS JOIN pragma_table_info(t.name) AS c WHERE t.name COLLATE NOCASE IN ({})",
            tables.literals()
        );
        statement(sql, vec![])
    }

    /// No further lock is needed, because the transaction began with `BEGIN IMMEDIATE` and so is the only writer.
    fn lock_migrations<'a>(
        &'a self,
        _connection: &'a DatabaseTransaction,
        _tables: &'a Tables,
    ) -> Task<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    fn check_product<'a>(&'a self, connection: &'a dyn Query) -> Task<'a, Result<(), String>> {
        Box::pin(check_version(connection))
    }

    fn random_id(&self) -> &'static str {
        "randomblob(16)"
    }
}

async fn check_version(connection: &dyn Query) -> Result<Result<(), String>, DbErr> {
    let query = statement("SELECT sqlite_version() AS version", vec![]);
    let Some(row) = connection.row(query).await? else {
        return Ok(Ok(()));
    };
    let version: String = row.try_get("", "version")?;
    let mut numbers = version
        .split('.')
        .map(|number| number.parse().unwrap_or(0_u32));
    let major = numbers.next().unwrap_or(0);
    let minor = numbers.next().unwrap_or(0);
    if (major, minor) < (3, 42) {
        return Ok(Err(format!(
            "outbox needs SQLite 3.42 or newer, and this is {version}: use the SQLite that sqlx bundles"
        )));
    }
    Ok(Ok(()))
}
