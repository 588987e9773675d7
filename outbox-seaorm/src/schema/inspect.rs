//! Compares the database with the tables that this build needs.

use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};

use super::{
    definitions,
    steps::{self, Step},
    upgrades::Upgrade,
};
use crate::db::{
    dialect::Dialect,
    rows::read_all,
    tables::{Table, Tables},
};

const OTHER_NAMES: &str =
    "give outbox's tables other names with `SeaOrm::builder(db).prefix(..)` or `.schema(..)`";

/// A column of a table that has one of our names.
struct Column {
    table: String,
    name: String,
    /// The table's schema, if the name resolves to another one than that in which new tables are created.
    other_schema: Option<String>,
}

/// The steps that the database lacks. The inner error says why the tables cannot be used.
pub(super) async fn pending<'a>(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &'a Tables,
    upgrades: &[Upgrade],
) -> Result<Result<Vec<Step<'a>>, String>, DbErr> {
    let found = connection
        .query_all_raw(dialect.list_columns(tables))
        .await?;
    let columns = read_all(&found, |row| {
        Ok(Column {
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
    let mut applied: Vec<(String, i64)> = Vec::new();
    if exists(&tables.migration) {
        let found = query(format!(
            "SELECT table_name, version FROM {}",
            tables.migration
        ))
        .await?;
        applied = read_all(&found, |row| {
            Ok((row.get("table_name")?, row.get("version")?))
        })?;
    }
    let installation = &tables.installation;
    if exists(installation)
        && query(format!("SELECT id FROM {installation}"))
            .await?
            .is_empty()
    {
        applied.retain(|(table, _)| *table != installation.name);
    }
    let mut steps = steps::all(dialect, tables, upgrades);
    steps.retain(|step| {
        !exists(step.table) || !applied.contains(&(step.table.name.clone(), step.version))
    });
    Ok(Ok(steps))
}

/// MySQL and SQLite may compare names without case.
fn columns_of<'a>(table: &'a Table, all: &'a [Column]) -> impl Iterator<Item = &'a Column> {
    all.iter()
        .filter(|column| column.table.eq_ignore_ascii_case(&table.name))
}

/// Finds a table that has one of our names, and is not of this installation.
///
/// A table is ours if it has all our columns, and the table of versions exists. An interrupted migration leaves such tables
/// without a version.
fn conflict(dialect: &dyn Dialect, tables: &Tables, columns: &[Column]) -> Option<String> {
    let has = |table, name: &str| columns_of(table, columns).any(|column| column.name == name);
    let migration = &tables.migration;
    definitions::all(dialect, tables).iter().find_map(|definition| {
        let (table, name) = (definition.table, &definition.table.name);
        let first = columns_of(table, columns).next()?;
        if !has(migration, "version") || !definition.column_names().all(|column| has(table, column)) {
            return Some(format!(
                "the table `{name}` exists, and outbox has not created it. Nothing was changed. Rename it, or {OTHER_NAMES}"
            ));
        }
        let is_implicit = dialect.backend() == DbBackend::Postgres && tables.schema.is_none();
        let schema = first.other_schema.as_ref().filter(|_| is_implicit)?;
        Some(format!(
            "`search_path` finds the table `{name}` in schema `{schema}`, which is not the first schema of the path, so it \
             can belong to another installation. Nothing was changed. Name the schema that you mean with \
             `SeaOrm::builder(db).schema(..)`"
        ))
    })
}
