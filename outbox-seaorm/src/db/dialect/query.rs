//! The types with which a dialect runs queries. A dialect is a trait object, so its methods cannot be generic or `async`.

use std::pin::Pin;

use sea_orm::{ConnectionTrait, DbErr, QueryResult, Statement};

/// The boxed future that a dialect's asynchronous methods return.
pub(crate) type Task<'a, T> = Pin<Box<dyn Future<Output = Result<T, DbErr>> + Send + 'a>>;

/// A connection or a transaction, as a trait object.
pub(crate) trait Query: Sync {
    /// Runs a query, and returns its first row.
    fn row<'a>(&'a self, statement: Statement) -> Task<'a, Option<QueryResult>>;
}

impl<C: ConnectionTrait> Query for C {
    fn row<'a>(&'a self, statement: Statement) -> Task<'a, Option<QueryResult>> {
        Box::pin(async move { self.query_one_raw(statement).await })
    }
}
