//! The types with which a dialect runs queries. A dialect is a trait object, so its methods cannot be generic or `async`.

use std::pin::Pin;

use sea_orm::{ConnectionTrait, DbBackend, DbErr, ExecResult, QueryResult, Statement};

/// The boxed future that a dialect's asynchronous methods return.
pub(crate) type Task<'a, T> = Pin<Box<dyn Future<Output = Result<T, DbErr>> + Send + 'a>>;

/// A connection or a transaction, as a trait object.
pub(crate) trait Query: Sync {
    fn backend(&self) -> DbBackend;

    /// Runs a query, and returns its first row.
    fn row(&self, statement: Statement) -> Task<'_, Option<QueryResult>>;

    /// Runs a query, and returns all its rows.
    fn rows(&self, statement: Statement) -> Task<'_, Vec<QueryResult>>;

    /// Runs a statement that returns no rows.
    fn run(&self, statement: Statement) -> Task<'_, ExecResult>;

    /// Runs a text without parameters, which can have several statements.
    fn run_unprepared<'a>(&'a self, sql: &'a str) -> Task<'a, ExecResult>;
}

impl<C: ConnectionTrait> Query for C {
    fn backend(&self) -> DbBackend {
        self.get_database_backend()
    }

    fn row(&self, statement: Statement) -> Task<'_, Option<QueryResult>> {
        self.query_one_raw(statement)
    }

    fn rows(&self, statement: Statement) -> Task<'_, Vec<QueryResult>> {
        self.query_all_raw(statement)
    }

    fn run(&self, statement: Statement) -> Task<'_, ExecResult> {
        self.execute_raw(statement)
    }

    fn run_unprepared<'a>(&'a self, sql: &'a str) -> Task<'a, ExecResult> {
        self.execute_unprepared(sql)
    }
}
