//! Changes of the tables after version 1, and their statements on each database.
//!
//! An upgrade only adds, so that processes of an older release continue to work. Such a process writes NULL into a new column,
//! also when it moves a row to another table.
#![cfg_attr(
    not(feature = "testing"),
    allow(unreachable_pub, dead_code, reason = "only tests have upgrades yet")
)]

use sea_orm::DbBackend;

use crate::db::{
    dialect::Dialect,
    tables::{Table, Tables, quote},
};

/// The upgrades of this release, in the order of their versions.
pub(super) const UPGRADES: &[Upgrade] = &[];

/// Brings one table to one version.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Upgrade {
    /// The table's name without prefix and target, such as `outbox_event`.
    pub table: &'static str,
    pub version: i64,
    pub changes: &'static [Change],
}

/// A part of an [`Upgrade`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// Adds a column that can be NULL, with a type per database. Its name must be new in all tables, or older joins become ambiguous.
    AddColumn {
        name: &'static str,
        postgres: &'static str,
        mysql: &'static str,
        sqlite: &'static str,
    },
    /// Adds the index `{table}_{suffix}`. The suffix has at most 14 bytes.
    AddIndex {
        suffix: &'static str,
        columns: &'static str,
    },
}

/// The statements of one step. A step can be repeated after a crash at any point.
#[derive(Default)]
pub(super) struct Sql {
    /// A query that returns a row if the step is done. MySQL and SQLite often have no `IF NOT EXISTS`.
    pub(super) is_done: Option<String>,
    pub(super) statements: Vec<String>,
    /// If not empty, these do the same without blocking writers. They cannot run in a transaction.
    pub(super) concurrent: Vec<String>,
}

impl From<Vec<String>> for Sql {
    fn from(statements: Vec<String>) -> Self {
        Self {
            statements,
            ..Self::default()
        }
    }
}

impl Change {
    pub(super) fn sql(self, dialect: &dyn Dialect, tables: &Tables, table: &Table) -> Sql {
        let (backend, bare) = (dialect.backend(), &table.name);
        let in_mysql = |view: &str| {
            let database = dialect.database_name(tables);
            format!(
                "information_schema.{view} WHERE table_schema = {database} AND table_name = '{bare}'"
            )
        };
        let mut concurrent = Vec::new();
        let (found, statements) = match self {
            Self::AddColumn {
                name,
                postgres,
                mysql,
                sqlite,
            } => {
                let (found, kind) = match backend {
                    DbBackend::Postgres => (
                        format!("pg_attribute WHERE attrelid = to_regclass('{table}') AND attname"),
                        postgres,
                    ),
                    DbBackend::MySql => (in_mysql("columns") + " AND column_name", mysql),
                    _ => (format!("pragma_table_info('{bare}') WHERE name"), sqlite),
                };
                let online = if backend == DbBackend::MySql {
                    ", LOCK = NONE"
                } else {
                    ""
                };
                (
                    format!("{found} = '{name}'"),
                    vec![format!(
                        "ALTER TABLE {table} ADD COLUMN {name} {kind}{online}"
                    )],
                )
            }
            Self::AddIndex { suffix, columns } => {
                let name = format!("{bare}_{suffix}");
                let index = format!("{} ON {table} ({columns})", quote(backend, &name));
                match backend {
                    DbBackend::Postgres => {
                        let path = tables.schema.iter().chain([&name]);
                        let path = path
                            .map(|part| quote(backend, part))
                            .collect::<Vec<_>>()
                            .join(".");
                        // An interrupted `CREATE INDEX CONCURRENTLY` leaves an invalid index.
                        let rebuild = |index_word: &str| {
                            vec![
                                format!("DROP {index_word} IF EXISTS {path}"),
                                format!("CREATE {index_word} {index}"),
                            ]
                        };
                        concurrent = rebuild("INDEX CONCURRENTLY");
                        (
                            format!(
                                "pg_index WHERE indexrelid = to_regclass('{path}') AND indisvalid"
                            ),
                            rebuild("INDEX"),
                        )
                    }
                    DbBackend::MySql => (
                        format!("{} AND index_name = '{name}'", in_mysql("statistics")),
                        vec![format!("CREATE INDEX {index} LOCK = NONE")],
                    ),
                    _ => (
                        format!("pragma_index_list('{bare}') WHERE name = '{name}'"),
                        vec![format!("CREATE INDEX {index}")],
                    ),
                }
            }
        };
        Sql {
            is_done: Some(format!("SELECT 1 FROM {found}")),
            statements,
            concurrent,
        }
    }
}
