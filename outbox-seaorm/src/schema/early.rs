//! Completes the table of sagas that a build before release 0.1 has created. That table has version 1, too, so only its
//! columns tell it from the released one.

use super::{steps::MigrationStep, upgrades::Change};
use crate::db::{
    dialect::{Dialect, StepSql},
    tables::Tables,
};

/// What the table lacks. A column comes last, so that a table with all columns also has the indexes.
const MISSING: [Change; 7] = [
    column("due_at", "TIMESTAMPTZ(6)", "DATETIME(6)", "INTEGER"),
    column("run", "UUID", "BINARY(16)", "BLOB"),
    column("event_type", r#"TEXT COLLATE "C""#, "VARCHAR(255)", "TEXT"),
    column("subject", "TEXT", "TEXT", "TEXT"),
    Change::AddIndex {
        suffix: "due",
        columns: "service, status, name, event_type, due_at",
        condition: Some("due_at IS NOT NULL"),
    },
    Change::AddIndex {
        suffix: "run",
        columns: "run, status",
        condition: Some("run IS NOT NULL"),
    },
    column("fingerprint", "UUID", "BINARY(16)", "BLOB"),
];

const fn column(
    name: &'static str,
    postgres: &'static str,
    mysql: &'static str,
    sqlite: &'static str,
) -> Change {
    Change::AddColumn {
        name,
        postgres,
        mysql,
        sqlite,
    }
}

/// Returns whether an early table of sagas can lack the column `wanted`.
pub(super) fn can_lack(wanted: &str) -> bool {
    MISSING
        .iter()
        .any(|change| matches!(change, Change::AddColumn { name, .. } if *name == wanted))
}

/// Returns the steps after which an early table of sagas equals version 1 of the released one.
pub(super) fn steps<'a>(dialect: &dyn Dialect, tables: &'a Tables) -> Vec<MigrationStep<'a>> {
    let table = &tables.saga;
    let additions = MISSING.map(|change| change.sql(dialect, tables, table));
    let name = format!("{}_status", table.name);
    let reorder = StepSql {
        // The first new column shows that this step is over.
        is_done: additions[0].is_done.clone(),
        statements: dialect.replace_index(tables, table, &name, "service, status, name, status_at"),
        concurrent: Vec::new(),
    };
    let all = [reorder].into_iter().chain(additions);
    all.map(|sql| MigrationStep {
        table,
        version: 1,
        sql,
    })
    .collect()
}
