//! The steps of a migration. A step creates a table, changes it, or records its version.

use sea_orm::DbBackend;

use super::{
    definitions::{self, Definition},
    upgrades::{Sql, UPGRADES, Upgrade},
};
use crate::db::{
    clock::Clock,
    dialect::{self, Dialect},
    tables::{Table, TableNaming, Tables, quote},
};

pub(super) struct Step<'a> {
    pub(super) table: &'a Table,
    pub(super) version: i64,
    pub(super) sql: Sql,
}

/// All steps for an empty database.
pub(super) fn all<'a>(
    dialect: &dyn Dialect,
    tables: &'a Tables,
    upgrades: &[Upgrade],
) -> Vec<Step<'a>> {
    let mut steps = Vec::new();
    for definition in definitions::all(dialect, tables) {
        let table = definition.table;
        let later = upgrades
            .iter()
            .filter(|upgrade| upgrade.table == table.kind);
        let later = later.map(|upgrade| {
            let changes = upgrade.changes.iter();
            (
                upgrade.version,
                changes
                    .map(|change| change.sql(dialect, tables, table))
                    .collect(),
            )
        });
        let first = (1, vec![Sql::from(create(dialect, tables, &definition))]);
        for (version, mut parts) in [first].into_iter().chain(later) {
            let (name, now) = (&table.name, dialect.now(&Clock::Database));
            parts.push(Sql::from(vec![insert_missing(
                dialect,
                &tables.migration,
                &format!("(table_name, version, applied_at) SELECT '{name}', {version}, {now}"),
                &format!("table_name = '{name}' AND version = {version}"),
            )]));
            steps.extend(parts.into_iter().map(|sql| Step {
                table,
                version,
                sql,
            }));
        }
    }
    steps
}

fn create(dialect: &dyn Dialect, tables: &Tables, definition: &Definition<'_>) -> Vec<String> {
    let table = definition.table;
    let mut statements = Vec::new();
    if *table == tables.migration {
        statements.extend(create_schema(dialect, tables));
    }
    let (create, indexes) = definition.statements(dialect.backend());
    // A script stops at this query if the application has a table of the name.
    let columns: Vec<_> = definition.column_names().collect();
    let check = format!(
        "SELECT t.{} FROM {table} AS t WHERE 1 = 0",
        columns.join(", t.")
    );
    statements.extend([create, check]);
    statements.extend(indexes);
    if *table == tables.installation {
        let row = format!("(singleton, id) SELECT 1, {}", dialect.random_id());
        statements.push(insert_missing(dialect, table, &row, "singleton = 1"));
    }
    statements
}

fn insert_missing(dialect: &dyn Dialect, table: &Table, row: &str, condition: &str) -> String {
    let dual = dialect.dummy_table();
    format!(
        "INSERT INTO {table} {row}{dual} WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE {condition})"
    )
}

/// `CREATE SCHEMA IF NOT EXISTS` asks for the right to create even where the schema exists.
fn create_schema(dialect: &dyn Dialect, tables: &Tables) -> Option<String> {
    let schema = tables.schema.as_deref()?;
    let quoted = quote(DbBackend::Postgres, schema);
    (dialect.backend() == DbBackend::Postgres).then(|| {
        format!(
            "DO $$ BEGIN IF to_regnamespace('{quoted}') IS NULL THEN CREATE SCHEMA {quoted}; END IF; END $$"
        )
    })
}

/// All statements for an empty database.
pub(super) fn script(dialect: &dyn Dialect, tables: &Tables, upgrades: &[Upgrade]) -> String {
    let steps = all(dialect, tables, upgrades).into_iter();
    let prepare = dialect.migration_setup().map(str::to_owned).into_iter();
    let statements = prepare.chain(steps.flat_map(|step| step.sql.statements));
    let statements: Vec<_> = statements.map(|statement| statement + ";\n").collect();
    statements.join("\n")
}

/// Returns the SQL script that creates the tables with their default names. `None` if the feature of `backend` is not
/// enabled. The scripts of version 1 are also in the folder `sql/v1` of this crate.
///
/// The script fails at a table that has one of outbox's names and other columns. Run it with a client that stops at the
/// first error, such as `psql -v ON_ERROR_STOP=1`.
#[must_use]
pub fn migration_sql(backend: DbBackend) -> Option<String> {
    let dialect = dialect::of(backend)?;
    let tables = Tables::new(&TableNaming::default(), backend).ok()?;
    Some(script(dialect, &tables, UPGRADES))
}

#[cfg(all(test, feature = "postgres", feature = "mysql", feature = "sqlite"))]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Databases that have version 1 never run its statements again, so they would miss a change.
    #[test]
    fn version_1_is_frozen() {
        const ADVICE: &str = "version 1 is frozen: undo the change, and add it to `UPGRADES`";
        for (backend, frozen, hash) in [
            (
                DbBackend::Postgres,
                include_str!("../../sql/v1/postgres.sql"),
                "2e8abd0d-9c11-5bc4-9ee6-4b686a9b35a8",
            ),
            (
                DbBackend::MySql,
                include_str!("../../sql/v1/mysql.sql"),
                "f70286fa-f36a-58fd-a00d-aadbe1e7d804",
            ),
            (
                DbBackend::Sqlite,
                include_str!("../../sql/v1/sqlite.sql"),
                "1dfe2c1c-cb0e-500f-9aa5-2fa1f4ff028e",
            ),
        ] {
            let tables = Tables::new(&TableNaming::default(), backend).unwrap();
            let script = script(dialect::of(backend).unwrap(), &tables, &[]);
            assert!(script == frozen, "{backend:?}: {ADVICE}");
            assert_eq!(
                Uuid::new_v5(&Uuid::nil(), frozen.as_bytes()).to_string(),
                hash,
                "{ADVICE}"
            );
        }
    }
}
