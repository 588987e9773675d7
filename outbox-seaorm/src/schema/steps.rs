//! Lists the steps of a migration. A step creates a table, changes it, or records its version.

use sea_orm::DbBackend;

use super::{
    definitions::{self, Definition},
    upgrades::{UPGRADES, Upgrade},
};
use crate::db::{
    clock::Clock,
    dialect::{self, Dialect, StepSql, literal, sql},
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
        let own = Vec::from_iter(
            upgrades
                .iter()
                .filter(|upgrade| upgrade.table == table.kind),
        );
        // A version is recorded after all of its changes, because an interrupted migration continues at the next version.
        for upgrades in own.chunk_by(|one, other| one.version == other.version) {
            for upgrade in upgrades {
                for change in upgrade.changes {
                    add_step(upgrade.version, change.sql(dialect, tables, table));
                }
            }
            if let Some(Upgrade { version, .. }) = upgrades.last() {
                add_step(*version, record_version(dialect, tables, table, *version));
            }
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
    let name = literal::name(&table.name);
    let now = dialect.now(&Clock::Database);
    let row = sql!("(table_name, version, applied_at) SELECT {name}, {version}, {now}").into_text();
    let condition = sql!("table_name = {name} AND version = {version}").into_text();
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
    let statements = guard(dialect)
        .chain(setup)
        .chain(steps.flat_map(|step| step.sql.statements));
    join_statements(statements.chain(dialect.revoke_public_grants(tables)))
}

fn guard(dialect: &dyn Dialect) -> impl Iterator<Item = String> {
    dialect
        .script_guard()
        .iter()
        .map(|statement| (*statement).to_owned())
}

fn join_statements(statements: impl Iterator<Item = String>) -> String {
    let terminated: Vec<_> = statements.map(|statement| statement + ";\n").collect();
    terminated.join("\n")
}

/// Returns the SQL script that creates the tables with their default names. `None` if the feature of `backend` is not
/// enabled. The folder `sql` of this crate has the same statements as files: `v1` creates the tables, each further
/// version upgrades them, and `sagas` adds the table of that feature, which `v3/sagas` upgrades.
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

#[cfg(all(
    feature = "postgres",
    feature = "mysql",
    feature = "sqlite",
    feature = "sagas"
))]
#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use uuid::Uuid;

    use super::*;
    use crate::schema::early;

    const DATABASES: [(DbBackend, &str); 3] = [
        (DbBackend::Postgres, "postgres"),
        (DbBackend::MySql, "mysql"),
        (DbBackend::Sqlite, "sqlite"),
    ];
    /// The released folders of `sql`, each with the hash of its three scripts.
    const RELEASED: [(&str, &str); 7] = [
        ("v1", "ad601c20-1120-5753-a05a-45fd9647836b"),
        ("v2", "670542e1-4909-5cec-94a1-55082cd99dcc"),
        ("sagas", "ba3cbbdf-3787-5c6e-9290-591dcec6fffb"),
        ("v3", "6e8230c0-cb1d-54c9-9094-424d7e9e4856"),
        ("v3/sagas", "b39b51da-3af5-5835-b7a5-b327bfe75be2"),
        ("early", "9c152e88-1fc7-5549-81dd-22f61d8663c9"),
        ("early/sagas", "ea0de3d1-5a1f-5cb6-b707-8d8709390a9f"),
    ];
    const UNRELEASED: [&str; 1] = ["v4"];

    /// Returns the folder of `sql` whose scripts have `step`. Only some databases have the table of sagas, so that table
    /// has separate scripts.
    fn folder_of(step: &MigrationStep<'_>) -> String {
        match (step.table.kind, step.version) {
            ("outbox_saga", 1) => "sagas".to_owned(),
            ("outbox_saga", version) => format!("v{version}/sagas"),
            ("outbox_job", 1) => "v2".to_owned(),
            ("outbox_consumer", 1) => "v3".to_owned(),
            ("outbox_service", 1) => "v4".to_owned(),
            (_, version) => format!("v{version}"),
        }
    }

    fn expected_script(backend: DbBackend, folder: &str) -> String {
        let dialect = dialect::of(backend).unwrap();
        let tables = Tables::new(&TableNaming::default(), dialect.name_rules()).unwrap();
        let mut statements = Vec::new();
        if folder == "v1" {
            statements.extend(dialect.migration_setup().map(str::to_owned));
        }
        if !["v1", "v2", "sagas"].contains(&folder) {
            statements.extend(guard(dialect));
        }
        if folder == "early/sagas" {
            statements.extend(
                early::steps(dialect, &tables)
                    .into_iter()
                    .flat_map(|step| step.sql.statements),
            );
        }
        for step in all(dialect, &tables, UPGRADES) {
            let own = folder_of(&step);
            let is_released = RELEASED.iter().any(|(released, _)| *released == own);
            assert!(
                is_released || UNRELEASED.contains(&&*own),
                "add `{own}` to `UNRELEASED`"
            );
            // Before release 0.1, the script `v2` has changed only this table.
            let completes_v2 =
                folder == "early" && own == "v2" && step.table.kind != "outbox_queue_claim";
            if own == folder || completes_v2 {
                statements.extend(step.sql.statements);
            }
        }
        if UNRELEASED.contains(&folder) {
            statements.extend(dialect.revoke_public_grants(&tables));
        }
        join_statements(statements.into_iter())
    }

    fn path(folder: &str, database: &str) -> PathBuf {
        format!("{}/sql/{folder}/{database}.sql", env!("CARGO_MANIFEST_DIR")).into()
    }

    /// A database never runs the statements of its version again, so it would miss any edit of those statements.
    #[test]
    fn released_scripts_are_frozen() {
        const ADVICE: &str =
            "is frozen: undo the change, and add it to `UPGRADES` with the newest version";
        for (folder, hash) in RELEASED {
            let mut scripts = String::new();
            for (backend, database) in DATABASES {
                let frozen = fs::read_to_string(path(folder, database)).unwrap();
                // The script's last statement can revoke rights, on the tables that its release has.
                let rest = frozen
                    .strip_prefix(&expected_script(backend, folder))
                    .map(str::trim);
                assert!(
                    rest.is_some_and(|rest| rest.is_empty()
                        || rest.starts_with("DO $revoke$")
                        || rest.starts_with("-- This version")),
                    "{folder}/{database} {ADVICE}"
                );
                scripts += &frozen;
            }
            let found = Uuid::new_v5(&Uuid::nil(), scripts.as_bytes());
            assert_eq!(found.to_string(), hash, "{folder} {ADVICE}");
        }
    }

    /// Users who do not call `migrate` run these scripts.
    #[test]
    fn the_newest_scripts_have_the_statements_of_the_upgrade() {
        for folder in UNRELEASED {
            for (backend, database) in DATABASES {
                let path = path(folder, database);
                let script = expected_script(backend, folder);
                if std::env::var_os("OUTBOX_WRITE_SCRIPTS").is_some() {
                    fs::create_dir_all(path.parent().unwrap()).unwrap();
                    fs::write(&path, &script).unwrap();
                }
                assert!(
                    fs::read_to_string(&path).unwrap() == script,
                    "{} is out of date: run this test with OUTBOX_WRITE_SCRIPTS=1",
                    path.display()
                );
            }
        }
    }
}
