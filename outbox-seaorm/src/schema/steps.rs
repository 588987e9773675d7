//! Lists the steps of a migration. A step creates a table, changes it, or records its version.

use sea_orm::DbBackend;

use super::{
    definitions::{self, Definition},
    upgrades::{UPGRADES, Upgrade},
};
use crate::db::{
    clock::Clock,
    dialect::{self, Dialect, StepSql},
    tables::{Table, TableNaming, Tables},
};

/// A step that belongs to one version of one table.
pub(super) struct MigrationStep<'a> {
    pub(super) table: &'a Table,
    pub(super) version: i64,
    pub(super) sql: StepSql,
}

/// Returns all steps for an empty database. The last step of each version records that version.
pub(super) fn all<'a>(
    dialect: &dyn Dialect,
    tables: &'a Tables,
    upgrades: &[Upgrade],
) -> Vec<MigrationStep<'a>> {
    let mut steps = Vec::new();
    for definition in definitions::all(dialect, tables) {
        let table = definition.table;
        let mut add_step = |version, sql| {
            steps.push(MigrationStep {
                table,
                version,
                sql,
            })
        };
        add_step(1, create(dialect, tables, &definition));
        add_step(1, record_version(dialect, tables, table, 1));
        for upgrade in upgrades
            .iter()
            .filter(|upgrade| upgrade.table == table.kind)
        {
            let version = upgrade.version;
            for change in upgrade.changes {
                add_step(version, change.sql(dialect, tables, table));
            }
            add_step(version, record_version(dialect, tables, table, version));
        }
    }
    steps
}

/// Returns the step that creates a table in version 1.
fn create(dialect: &dyn Dialect, tables: &Tables, definition: &Definition<'_>) -> StepSql {
    let table = definition.table;
    let mut statements = Vec::new();
    if *table == tables.migration
        && let Some(schema) = &tables.schema
    {
        statements.extend(dialect.create_schema(schema));
    }
    let create = definition.statements(dialect);
    // `CREATE TABLE IF NOT EXISTS` also succeeds if the application has a table of this name. This query then fails on
    // the missing columns, and so stops a migration script before the script alters the application's table.
    let columns: Vec<_> = definition.column_names().collect();
    let check = format!(
        "SELECT t.{} FROM {table} AS t WHERE 1 = 0",
        columns.join(", t.")
    );
    statements.extend([create.table, check]);
    statements.extend(create.additions);
    if *table == tables.installation {
        let row = format!("(singleton, id) SELECT 1, {}", dialect.random_id());
        statements.push(insert_missing(dialect, table, &row, "singleton = 1"));
    }
    statements.into()
}

/// Returns the step that records in `outbox_migration` that `table` has reached `version`.
fn record_version(dialect: &dyn Dialect, tables: &Tables, table: &Table, version: i64) -> StepSql {
    let name = &table.name;
    let now = dialect.now(&Clock::Database);
    let row = format!("(table_name, version, applied_at) SELECT '{name}', {version}, {now}");
    let condition = format!("table_name = '{name}' AND version = {version}");
    vec![insert_missing(dialect, &tables.migration, &row, &condition)].into()
}

/// Returns an INSERT of `row` that does nothing if a row matches `condition`, so that it can be repeated.
fn insert_missing(dialect: &dyn Dialect, table: &Table, row: &str, condition: &str) -> String {
    let dual = dialect.dummy_table();
    format!(
        "INSERT INTO {table} {row}{dual} WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE {condition})"
    )
}

/// Returns all statements for an empty database, as one script.
pub(super) fn script(dialect: &dyn Dialect, tables: &Tables, upgrades: &[Upgrade]) -> String {
    let steps = all(dialect, tables, upgrades).into_iter();
    let setup = dialect.migration_setup().map(str::to_owned).into_iter();
    join_statements(setup.chain(steps.flat_map(|step| step.sql.statements)))
}

fn join_statements(statements: impl Iterator<Item = String>) -> String {
    let terminated: Vec<_> = statements.map(|statement| statement + ";\n").collect();
    terminated.join("\n")
}

/// Returns the SQL script that creates the tables with their default names. `None` if the feature of `backend` is not
/// enabled. The folder `sql` of this crate has the same statements as files: `v1` creates the tables, each further
/// version upgrades them, and `sagas` adds the table of that feature.
///
/// The script is for a database without outbox's tables. A second run fails, because `ADD COLUMN` cannot be repeated.
/// `bus.migrate()` completes a script that was interrupted.
///
/// The script also fails at a table that has one of outbox's names and other columns. Run it with a client that stops
/// at the first error, such as `psql -v ON_ERROR_STOP=1`.
#[must_use]
pub fn migration_sql(backend: DbBackend) -> Option<String> {
    let dialect = dialect::of(backend)?;
    let tables = Tables::new(&TableNaming::default(), dialect.name_rules()).ok()?;
    Some(script(dialect, &tables, UPGRADES))
}

#[cfg(all(feature = "postgres", feature = "mysql", feature = "sqlite"))]
#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Databases that have version 1 never run its statements again, so they would miss any edit of those statements.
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
            let dialect = dialect::of(backend).unwrap();
            let naming = TableNaming {
                omits_sagas: true,
                ..TableNaming::default()
            };
            let tables = Tables::new(&naming, dialect.name_rules()).unwrap();
            let setup = dialect.migration_setup().map(str::to_owned).into_iter();
            let steps = all(dialect, &tables, &[]).into_iter();
            let first = steps.filter(|step| *step.table != tables.job);
            let script = join_statements(setup.chain(first.flat_map(|step| step.sql.statements)));
            assert!(script == frozen, "{backend:?}: {ADVICE}");
            assert_eq!(
                Uuid::new_v5(&Uuid::nil(), frozen.as_bytes()).to_string(),
                hash,
                "{ADVICE}"
            );
        }
    }

    #[cfg(feature = "sagas")]
    #[test]
    fn the_scripts_for_sagas_create_their_table() {
        for (backend, file) in [
            (
                DbBackend::Postgres,
                include_str!("../../sql/sagas/postgres.sql"),
            ),
            (DbBackend::MySql, include_str!("../../sql/sagas/mysql.sql")),
            (
                DbBackend::Sqlite,
                include_str!("../../sql/sagas/sqlite.sql"),
            ),
        ] {
            let dialect = dialect::of(backend).unwrap();
            let tables = Tables::new(&TableNaming::default(), dialect.name_rules()).unwrap();
            let steps = all(dialect, &tables, UPGRADES).into_iter();
            let own = steps.filter(|step| *step.table == tables.saga);
            let script = join_statements(own.flat_map(|step| step.sql.statements));
            assert!(
                script == file,
                "{backend:?}: the file in `sql/sagas` must be:\n{script}"
            );
        }
    }

    /// Users who do not call `migrate` run these scripts after those of version 1.
    #[test]
    fn the_scripts_of_version_2_have_the_statements_of_the_upgrade() {
        for (backend, file) in [
            (
                DbBackend::Postgres,
                include_str!("../../sql/v2/postgres.sql"),
            ),
            (DbBackend::MySql, include_str!("../../sql/v2/mysql.sql")),
            (DbBackend::Sqlite, include_str!("../../sql/v2/sqlite.sql")),
        ] {
            let dialect = dialect::of(backend).unwrap();
            let tables = Tables::new(&TableNaming::default(), dialect.name_rules()).unwrap();
            let steps = all(dialect, &tables, UPGRADES).into_iter();
            let upgrade = steps.filter(|step| step.version == 2 || *step.table == tables.job);
            let script = join_statements(upgrade.flat_map(|step| step.sql.statements));
            assert!(
                script == file,
                "{backend:?}: the file in `sql/v2` must be:\n{script}"
            );
        }
        assert!(
            UPGRADES.iter().all(|upgrade| upgrade.version == 2),
            "add the scripts of the new version to `sql`, and compare them here"
        );
    }
}
