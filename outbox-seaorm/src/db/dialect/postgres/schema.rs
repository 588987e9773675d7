//! Creates, inspects and upgrades the tables on PostgreSQL.

use sea_orm::{DatabaseTransaction, DbBackend, Statement};

use super::{Postgres, server};
use crate::db::{
    dialect::{
        fragment::Fragment,
        interface::Dialect,
        parameters::Items,
        query::{Query, Task},
        schema::{ColumnType, SchemaSql, StepSql, TableComment},
        statement::portable,
        types::Types,
    },
    tables::{NameRules, Table, Tables},
};

const TYPES: Types = Types {
    serial: "BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
    number: "BIGINT",
    count: "INTEGER",
    id: "UUID",
    time: "TIMESTAMPTZ(6)",
    name: r#"TEXT COLLATE "C""#,
    long_name: r#"TEXT COLLATE "C""#,
    state: r#"TEXT COLLATE "C""#,
    message_id: "UUID NOT NULL",
    event_type: "TEXT",
    subject: "TEXT",
    key: r#"TEXT COLLATE "C""#,
    headers: "TEXT",
    payload: "BYTEA NOT NULL",
    bytes: "BYTEA",
    table: "",
    keyed_table: "",
    // Deleted rows slow reads down. So autovacuum starts at 10,000 deleted rows, and runs without pauses.
    queue: " WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
)",
};

impl SchemaSql for Postgres {
    fn name_rules(&self) -> NameRules {
        NameRules {
            quote_mark: '"',
            has_schemas: true,
        }
    }

    /// `CREATE SCHEMA IF NOT EXISTS` would need the right to create schemas even if the schema exists.
    fn create_schema(&self, schema: &str) -> Option<String> {
        let quoted = self.name_rules().quote(schema);
        Some(format!(
            "DO $$ BEGIN IF to_regnamespace('{quoted}') IS NULL THEN CREATE SCHEMA {quoted}; END IF; END $$"
        ))
    }

    fn table_comment(&self, table: &Table, comment: &str) -> Option<TableComment> {
        let statement = format!("COMMENT ON TABLE {table} IS {comment}");
        Some(TableComment::Statement(statement))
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
                "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass('{table}') AND attname = '{name}'"
            ),
            format!(
                "ALTER TABLE {table} ADD COLUMN {name} {}",
                column_type.postgres
            ),
        )
    }

    fn add_index(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
        condition: Option<&str>,
    ) -> StepSql {
        let partial = condition
            .map(|condition| format!(" WHERE {condition}"))
            .unwrap_or_default();
        let rules = self.name_rules();
        let quoted = rules.quote(name);
        let qualified = rules.qualify(tables.schema.as_deref(), name);
        // An interrupted `CREATE INDEX CONCURRENTLY` leaves an invalid index, which must be dropped first.
        let rebuild = |keywords: &str| {
            vec![
                format!("DROP {keywords} IF EXISTS {qualified}"),
                format!("CREATE {keywords} {quoted} ON {table} ({columns}){partial}"),
            ]
        };
        StepSql {
            is_done: Some(format!(
                "SELECT 1 FROM pg_index WHERE indexrelid = to_regclass('{qualified}') AND indisvalid"
            )),
            statements: rebuild("INDEX"),
            concurrent: rebuild("INDEX CONCURRENTLY"),
        }
    }

    fn replace_index(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
    ) -> Vec<String> {
        self.add_index(tables, table, name, columns, None)
            .statements
    }

    fn list_tables(&self) -> &'static str {
        "SELECT schemaname::text AS schema_name, current_schema()::text AS own, tablename::text AS name \
             FROM pg_catalog.pg_tables WHERE tablename LIKE '%outbox%' ORDER BY 1, 3"
    }

    fn types(&self) -> &'static Types {
        &TYPES
    }

    fn list_columns(&self, tables: &Tables) -> Statement {
        let quoted = tables.all().map(|(table, _)| table.to_string());
        let Fragment { sql: names, values } =
            self.parameter_rows("wanted", &[("name", Items::Texts(quoted.collect()))]);
        let sql = format!(
            "SELECT c.relname::text AS table_name, a.attname::text AS column_name, \
             NULLIF(n.nspname, current_schema())::text AS other_schema FROM {names} \
             JOIN pg_class AS c ON c.oid = to_regclass(wanted.name) JOIN pg_namespace AS n ON n.oid = c.relnamespace \
             JOIN pg_attribute AS a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped"
        );
        portable(DbBackend::Postgres, &sql, values)
    }

    fn lock_migrations<'a>(
        &'a self,
        connection: &'a DatabaseTransaction,
        tables: &'a Tables,
    ) -> Task<'a, ()> {
        Box::pin(server::lock(connection, tables))
    }

    fn check_product<'a>(&'a self, connection: &'a dyn Query) -> Task<'a, Result<(), String>> {
        Box::pin(server::product(connection))
    }

    fn check_requirements<'a>(
        &'a self,
        connection: &'a dyn Query,
        tables: &'a Tables,
    ) -> Task<'a, Result<(), String>> {
        Box::pin(server::requirements(connection, tables))
    }

    fn random_id(&self) -> &'static str {
        "gen_random_uuid()"
    }
}
