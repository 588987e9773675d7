//! The steps of a migration. Each step brings one table to one version.

use sea_orm::DbBackend;

use super::definitions::{self, Definition};
use crate::db::{
    clock::Clock,
    dialect::{self, Dialect},
    tables::{Names, Table, Tables, quote},
};

/// A change of a table after version 1. It only adds, so that processes of older builds continue to work.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[cfg_attr(
    not(feature = "testing"),
    expect(unreachable_pub, reason = "only tests name it")
)]
pub struct Upgrade {
    /// The table's name without prefix and target, such as `outbox_event`.
    pub table: &'static str,
    /// The table's version after the change.
    pub version: i64,
    /// The statement, with `{table}` for the name.
    pub sql: &'static str,
}

/// The changes of later releases, in the order of their versions.
pub(super) const UPGRADES: &[Upgrade] = &[];

pub(super) struct Step<'a> {
    pub(super) table: &'a Table,
    pub(super) version: i64,
    /// The last statement records the version.
    pub(super) statements: Vec<String>,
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
            let sql = upgrade.sql.replace("{table}", &table.to_string());
            (upgrade.version, vec![sql])
        });
        for (version, mut statements) in [(1, create(dialect, tables, &definition))]
            .into_iter()
            .chain(later)
        {
            let (name, now) = (&table.name, dialect.now(&Clock::Database));
            statements.push(insert_missing(
                dialect,
                &tables.migration,
                &format!("(table_name, version, applied_at) SELECT '{name}', {version}, {now}"),
                &format!("table_name = '{name}' AND version = {version}"),
            ));
            steps.push(Step {
                table,
                version,
                statements,
            });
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
    // A script stops at this query if the application or an earlier build has a table of the name.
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
    let dual = dialect.no_table();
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
pub(super) fn script(dialect: &dyn Dialect, tables: &Tables) -> String {
    let steps = all(dialect, tables, UPGRADES).into_iter();
    let prepare = dialect.prepare().map(str::to_owned).into_iter();
    let statements = prepare.chain(steps.flat_map(|step| step.statements));
    let statements: Vec<_> = statements.map(|statement| statement + ";\n").collect();
    statements.join("\n")
}

/// Returns the SQL script that creates the tables with their default names. `None` if the feature of `backend` is not
/// enabled. The scripts are also in the folder `sql` of this crate.
///
/// The script fails at a table that has one of outbox's names and other columns. Run it with a client that stops at the
/// first error, such as `psql -v ON_ERROR_STOP=1`.
#[must_use]
pub fn migration_sql(backend: DbBackend) -> Option<String> {
    let dialect = dialect::of(backend)?;
    let tables = Tables::new(&Names::default(), backend).ok()?;
    Some(script(dialect, &tables))
}

#[cfg(all(test, feature = "postgres", feature = "mysql", feature = "sqlite"))]
mod tests {
    use super::*;

    /// `OUTBOX_WRITE_SQL=1 cargo test -p outbox-seaorm --all-features` writes them anew.
    #[test]
    fn the_scripts_are_up_to_date() {
        for (backend, name) in [
            (DbBackend::Postgres, "postgres"),
            (DbBackend::MySql, "mysql"),
            (DbBackend::Sqlite, "sqlite"),
        ] {
            let path = format!("{}/sql/{name}.sql", env!("CARGO_MANIFEST_DIR"));
            let script = migration_sql(backend).unwrap();
            if std::env::var_os("OUTBOX_WRITE_SQL").is_some() {
                std::fs::write(&path, &script).unwrap();
            }
            assert_eq!(
                std::fs::read_to_string(&path).unwrap_or_default(),
                script,
                "{path}"
            );
        }
    }
}
