//! Compares the database with the tables that this release of outbox needs.

use sea_orm::{ConnectionTrait, DbErr, Statement};

use super::{
    definitions::{self, Definition},
    early,
    steps::{self, MigrationStep},
    upgrades::Upgrade,
};
use crate::db::{
    dialect::Dialect,
    rows::read_all,
    tables::{Table, Tables},
};

const OTHER_NAMES: &str =
    "give outbox's tables other names with `SeaOrm::builder(db).prefix(..)` or `.schema(..)`";

/// A column of an existing table that has one of outbox's names.
struct ExistingColumn {
    table: String,
    name: String,
    /// The table's schema, if the search path finds the table outside the schema in which new tables are created.
    other_schema: Option<String>,
}

/// A row of `outbox_migration`.
struct AppliedVersion {
    table: String,
    version: i64,
}

/// Returns the migration steps that have not run on the database yet. The inner error describes a table that has one of
/// outbox's names and does not belong to this installation.
pub(super) async fn pending<'a>(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &'a Tables,
    upgrades: &[Upgrade],
) -> Result<Result<Vec<MigrationStep<'a>>, String>, DbErr> {
    let found = connection
        .query_all_raw(dialect.list_columns(tables))
        .await?;
    let columns = read_all(&found, |row| {
        Ok(ExistingColumn {
            table: row.get("table_name")?,
            name: row.get("column_name")?,
            other_schema: row.get("other_schema")?,
        })
    })?;
    if let Some(conflict) = conflict(dialect, tables, &columns) {
        return Ok(Err(conflict));
    }
    let exists = |table| columns_of(table, &columns).next().is_some();
    let query = |sql| connection.query_all_raw(Statement::from_string(dialect.backend(), sql));
    let mut applied = Vec::new();
    if exists(&tables.migration) {
        let sql = format!("SELECT table_name, version FROM {}", tables.migration);
        let rows = query(sql).await?;
        applied = read_all(&rows, |row| {
            Ok(AppliedVersion {
                table: row.get("table_name")?,
                version: row.get("version")?,
            })
        })?;
    }
    let installation = &tables.installation;
    if exists(installation) {
        let ids = query(format!("SELECT id FROM {installation}")).await?;
        // If the row with the installation's id was deleted, the table's steps run again and insert a new id.
        if ids.is_empty() {
            applied.retain(|row| row.table != installation.name);
        }
    }
    let is_applied = |step: &MigrationStep<'_>| {
        applied
            .iter()
            .any(|row| row.table == step.table.name && row.version == step.version)
    };
    let mut steps = steps::all(dialect, tables, upgrades);
    steps.retain(|step| !exists(step.table) || !is_applied(step));
    if has_early_sagas(dialect, tables, &columns) {
        steps.splice(..0, early::steps(dialect, tables));
    }
    Ok(Ok(steps))
}

/// Returns the existing columns of `table`. The case of the table's name is ignored, as MySQL and SQLite may ignore it.
fn columns_of<'a>(
    table: &'a Table,
    all: &'a [ExistingColumn],
) -> impl Iterator<Item = &'a ExistingColumn> {
    all.iter()
        .filter(|column| column.table.eq_ignore_ascii_case(&table.name))
}

/// Returns whether the table of sagas lacks columns, and only those that a build before release 0.1 has not created.
fn has_early_sagas(dialect: &dyn Dialect, tables: &Tables, columns: &[ExistingColumn]) -> bool {
    let definitions = definitions::all(dialect, tables);
    let sagas = definitions
        .iter()
        .filter(|definition| *definition.table == tables.saga);
    let is_missing =
        |name: &&str| columns_of(&tables.saga, columns).all(|column| column.name != *name);
    let missing = Vec::from_iter(sagas.flat_map(Definition::column_names).filter(is_missing));
    !missing.is_empty() && missing.into_iter().all(early::can_lack)
}

/// Finds a table that has one of outbox's names and does not belong to this installation. Returns the error message.
///
/// A table counts as outbox's if it has all expected columns and `outbox_migration` exists. The table needs no recorded
/// version, because an interrupted migration can leave it without one.
fn conflict(dialect: &dyn Dialect, tables: &Tables, columns: &[ExistingColumn]) -> Option<String> {
    let has_column =
        |table, name: &str| columns_of(table, columns).any(|column| column.name == name);
    for definition in definitions::all(dialect, tables) {
        let table = definition.table;
        let name = &table.name;
        let Some(first_column) = columns_of(table, columns).next() else {
            continue;
        };
        let is_complete = definition
            .column_names()
            .all(|column| has_column(table, column));
        let is_complete =
            is_complete || *table == tables.saga && has_early_sagas(dialect, tables, columns);
        if !has_column(&tables.migration, "version") || !is_complete {
            return Some(format!(
                "the table `{name}` exists, and outbox has not created it. Nothing was changed. Rename it, or {OTHER_NAMES}"
            ));
        }
        if tables.schema.is_none()
            && let Some(schema) = &first_column.other_schema
        {
            return Some(format!(
                "`search_path` finds the table `{name}` in schema `{schema}`, which is not the first schema of the path, so it \
                 can belong to another installation. Nothing was changed. Name the schema that you mean with \
                 `SeaOrm::builder(db).schema(..)`"
            ));
        }
    }
    None
}
