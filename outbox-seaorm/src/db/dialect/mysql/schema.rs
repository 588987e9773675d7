//! Creates, inspects and upgrades the tables on MySQL and MariaDB.

use sea_orm::{DatabaseTransaction, Statement};

use super::{MySql, server};
use crate::db::{
    dialect::{
        interface::Dialect,
        query::{Query, Task},
        schema::{ColumnType, IndexPlacement, SchemaSql, StepSql, TableComment},
        statement::mysql as statement,
        types::Types,
    },
    tables::{NameRules, Table, Tables},
};

/// The tables set their character set, so that the server's default does not matter.
const TABLE: &str =
    " ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin";

const TYPES: Types = Types {
    serial: "BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY",
    number: "BIGINT",
    count: "INT",
    id: "BINARY(16)",
    time: "DATETIME(6)",
    name: "VARCHAR(64)",
    long_name: "VARCHAR(255)",
    state: "VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin",
    message_id: "BINARY(16) NOT NULL",
    event_type: "VARCHAR(255)",
    subject: "VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin",
    // An ordering key is binary, because the text collations that both MySQL and MariaDB have ignore trailing blanks.
    // The keys "a" and "a " would be equal.
    key: "VARBINARY(255)",
    headers: "MEDIUMTEXT",
    // The size has its own column, because InnoDB keeps long payloads on separate pages, and would read those pages for
    // the size.
    payload: "LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED",
    bytes: "LONGBLOB",
    table: TABLE,
    keyed_table: TABLE,
    queue: TABLE,
};

impl SchemaSql for MySql {
    fn name_rules(&self) -> NameRules {
        NameRules {
            quote_mark: '`',
            has_schemas: true,
        }
    }

    /// MySQL has no `CREATE INDEX IF NOT EXISTS`. A separate `CREATE INDEX` would fail when a migration is repeated.
    fn index_placement(&self) -> IndexPlacement {
        IndexPlacement::InCreateTable
    }

    fn table_comment(&self, _table: &Table, comment: &str) -> Option<TableComment> {
        Some(TableComment::Clause(format!("\nCOMMENT = {comment}")))
    }

    fn add_column(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        column_type: ColumnType,
    ) -> StepSql {
        let existing_columns = catalog_query("columns", tables, table);
        StepSql::unless(
            format!("{existing_columns} AND column_name = '{name}'"),
            format!(
                "ALTER TABLE {table} ADD COLUMN {name} {}, LOCK = NONE",
                column_type.mysql
            ),
        )
    }

    fn add_index(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
        _condition: Option<&str>,
    ) -> StepSql {
        let existing_indexes = catalog_query("statistics", tables, table);
        let quoted = self.name_rules().quote(name);
        StepSql::unless(
            format!("{existing_indexes} AND index_name = '{name}'"),
            format!("CREATE INDEX {quoted} ON {table} ({columns}) LOCK = NONE"),
        )
    }

    fn replace_index(
        &self,
        _tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
    ) -> Vec<String> {
        let quoted = self.name_rules().quote(name);
        vec![format!(
            "ALTER TABLE {table} DROP INDEX {quoted}, ADD INDEX {quoted} ({columns}), LOCK = NONE"
        )]
    }

    fn list_tables(&self) -> &'static str {
        "SELECT CAST(table_schema AS CHAR) AS schema_name, CAST(DATABASE() AS CHAR) AS own, CAST(table_name AS CHAR) AS name \
             FROM information_schema.tables WHERE table_name LIKE '%outbox%' ORDER BY 1, 3"
    }

    fn schemas_are_databases(&self) -> bool {
        true
    }

    fn types(&self) -> &'static Types {
        &TYPES
    }

    fn list_columns(&self, tables: &Tables) -> Statement {
        let sql = format!(
            "SELECT table_name AS table_name, column_name AS column_name, NULL AS other_schema \
             FROM information_schema.columns WHERE table_schema = {} AND table_name IN ({})",
            self.database_name(tables).into_text(),
            tables.literals()
        );
        statement(sql, vec![])
    }

    fn lock_migrations<'a>(
        &'a self,
        connection: &'a DatabaseTransaction,
        tables: &'a Tables,
    ) -> Task<'a, ()> {
        Box::pin(server::lock(connection, tables))
    }

    fn unlock_migrations<'a>(
        &'a self,
        connection: &'a DatabaseTransaction,
        tables: &'a Tables,
    ) -> Task<'a, ()> {
        Box::pin(server::unlock(connection, tables))
    }

    fn check_product<'a>(&'a self, connection: &'a dyn Query) -> Task<'a, Result<(), String>> {
        Box::pin(server::product(connection))
    }

    fn check_requirements<'a>(
        &'a self,
        connection: &'a dyn Query,
        _tables: &'a Tables,
    ) -> Task<'a, Result<(), String>> {
        Box::pin(server::requirements(connection))
    }

    fn random_id(&self) -> &'static str {
        "UNHEX(REPLACE(UUID(), '-', ''))"
    }
}

/// Returns a query for the rows about `table` in a `view` of the information schema.
fn catalog_query(view: &str, tables: &Tables, table: &Table) -> String {
    format!(
        "SELECT 1 FROM information_schema.{view} WHERE table_schema = {} AND table_name = '{}'",
        MySql.database_name(tables).into_text(),
        table.name
    )
}
