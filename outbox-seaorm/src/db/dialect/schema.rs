//! The part of a dialect that creates, inspects and upgrades the tables.

use std::ops::RangeInclusive;

use sea_orm::{DatabaseTransaction, Statement};

use super::{
    query::{Query, Task},
    types::Types,
};
use crate::db::tables::{NameRules, Table, Tables};

/// The SQL of migrations.
pub(crate) trait SchemaSql {
    /// Returns how the database quotes and qualifies the names of tables.
    fn name_rules(&self) -> NameRules;

    /// Returns the types of columns, and the options of tables.
    fn types(&self) -> &'static Types;

    /// Returns the expression for a new UUID, which becomes the id of the installation.
    fn random_id(&self) -> &'static str;

    /// Returns the statement that creates `schema` if it is missing. `None` if migrations do not create schemas.
    fn create_schema(&self, _schema: &str) -> Option<String> {
        None
    }

    /// Returns where the indexes of a new table are defined.
    fn index_placement(&self) -> IndexPlacement {
        IndexPlacement::SeparateStatement
    }

    /// Returns the SQL that gives a new table the `comment`, which is a literal. `None` if tables have no comments.
    fn table_comment(&self, table: &Table, comment: &str) -> Option<TableComment>;

    /// Returns the step that adds the nullable column `name` to a table that is in use.
    fn add_column(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        column_type: ColumnType,
    ) -> StepSql;

    /// Returns the step that adds the index `name` to a table that is in use. With a `condition`, the index is partial if
    /// the database has such indexes.
    fn add_index(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
        condition: Option<&str>,
    ) -> StepSql;

    /// Returns the query for the columns of the existing tables that have outbox's names.
    ///
    /// Each row has `table_name`, `column_name` and `other_schema`. `other_schema` is NULL unless the database has a search
    /// path, and the table is outside the path's first schema.
    fn list_columns(&self, tables: &Tables) -> Statement;

    /// Returns the query for the tables that may be outbox's, in all schemas and with any prefix.
    ///
    /// Each row has the table's schema as `schema_name`, the connection's default schema as `own`, and the table's
    /// `name`.
    fn list_tables(&self) -> &'static str;

    /// Returns whether each schema is a separate database of the server.
    fn schemas_are_databases(&self) -> bool {
        false
    }

    /// Returns whether two connections with one URL can open different databases, as in-memory databases can.
    fn has_private_databases(&self) -> bool {
        false
    }

    /// Returns the statement that runs before a migration, outside any transaction.
    fn migration_setup(&self) -> Option<&'static str> {
        None
    }

    /// Returns the range of the random pause, in milliseconds, after which a migration that found the database busy
    /// tries again.
    ///
    /// A migration that waits for a table's lock blocks the table's writers. The long pause lets the writers catch up.
    fn migration_pause_millis(&self) -> RangeInclusive<u64> {
        3000..=5000
    }

    /// Takes the lock that lets only one migration run at a time. Also limits the wait for the locks of tables.
    fn lock_migrations<'a>(
        &'a self,
        connection: &'a DatabaseTransaction,
        tables: &'a Tables,
    ) -> Task<'a, ()>;

    /// Undoes [`lock_migrations`](Self::lock_migrations), unless the end of the transaction undoes it.
    fn unlock_migrations<'a>(
        &'a self,
        _connection: &'a DatabaseTransaction,
        _tables: &'a Tables,
    ) -> Task<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the statements that give an existing index other columns. They succeed or fail together in a migration.
    fn replace_index(
        &self,
        tables: &Tables,
        table: &Table,
        name: &str,
        columns: &str,
    ) -> Vec<String>;

    /// Returns the first statements of a script. They fail, and name the cause, where the others would fail obscurely.
    fn script_guard(&self) -> &'static [&'static str] {
        &[]
    }

    /// Checks that the server can run a migration. A distributed database that only speaks this protocol cannot. The inner error
    /// names the product.
    fn check_product<'a>(&'a self, _connection: &'a dyn Query) -> Task<'a, Result<(), String>> {
        Box::pin(async { Ok(Ok(())) })
    }

    /// Checks the server's version and settings. The inner error tells the user what to change.
    fn check_requirements<'a>(
        &'a self,
        _connection: &'a dyn Query,
        _tables: &'a Tables,
    ) -> Task<'a, Result<(), String>> {
        Box::pin(async { Ok(Ok(())) })
    }
}

/// The place at which the indexes of a new table are defined.
#[derive(Clone, Copy)]
pub(crate) enum IndexPlacement {
    /// Each index has its own `CREATE INDEX IF NOT EXISTS`, and can be partial.
    SeparateStatement,
    /// The indexes are `KEY` clauses of `CREATE TABLE`, and cover all rows.
    InCreateTable,
}

/// The SQL that sets the comment of a new table.
pub(crate) enum TableComment {
    /// A clause at the end of `CREATE TABLE`.
    Clause(String),
    /// A statement that follows `CREATE TABLE`.
    Statement(String),
}

/// The type of a new column in each database.
#[derive(Clone, Copy)]
pub(crate) struct ColumnType {
    pub(crate) postgres: &'static str,
    pub(crate) mysql: &'static str,
    pub(crate) sqlite: &'static str,
}

/// The statements of one step of a migration. A step must be safe to repeat after a crash at any point.
#[derive(Default)]
pub(crate) struct StepSql {
    /// A query that returns a row if the step is done. MySQL and SQLite lack `IF NOT EXISTS` in many statements.
    pub(crate) is_done: Option<String>,
    pub(crate) statements: Vec<String>,
    /// An alternative to `statements` that does not block writers, and cannot run in a transaction. It is empty if the
    /// step has no such alternative.
    pub(crate) concurrent: Vec<String>,
}

impl StepSql {
    /// Returns a step that runs `statement` unless the query `is_done` returns a row.
    pub(super) fn unless(is_done: String, statement: String) -> Self {
        Self {
            is_done: Some(is_done),
            statements: vec![statement],
            concurrent: Vec::new(),
        }
    }
}

impl From<Vec<String>> for StepSql {
    fn from(statements: Vec<String>) -> Self {
        Self {
            statements,
            ..Self::default()
        }
    }
}
