//! Gives a connection of sqlx the interface of SeaORM.

use std::{marker::PhantomData, ops::DerefMut};

use async_trait::async_trait;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, ExecResult, QueryResult, RuntimeErr, Statement};
use tokio::sync::Mutex;

use super::SqlxDatabase;
use crate::db::dialect::backend_of_driver;

/// A connection to the database `D`. `C` is a borrowed connection, or a transaction.
pub(crate) struct SqlxConnection<D, C> {
    /// sqlx needs exclusive access for each statement, and the store has only a shared reference.
    pub(super) cell: Mutex<C>,
    database: PhantomData<fn() -> D>,
}

impl<D, C> SqlxConnection<D, C> {
    pub(crate) fn new(connection: C) -> Self {
        Self {
            cell: Mutex::new(connection),
            database: PhantomData,
        }
    }
}

#[async_trait]
impl<D: SqlxDatabase, C: DerefMut<Target = D::Connection> + Send> ConnectionTrait
    for SqlxConnection<D, C>
{
    fn get_database_backend(&self) -> DbBackend {
        backend_of_driver::<D>()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let mut connection = self.cell.lock().await;
        D::execute(&mut connection, statement)
            .await
            .map_err(db_error)
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        let mut connection = self.cell.lock().await;
        D::execute_unprepared(&mut connection, sql.to_owned())
            .await
            .map_err(db_error)
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        Ok(self.query_all_raw(statement).await?.into_iter().next())
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        let mut connection = self.cell.lock().await;
        // SeaORM has this variant for statements with rows, and a handler can match on it.
        let rows = D::query_all(&mut connection, statement).await;
        rows.map_err(|error| DbErr::Query(RuntimeErr::SqlxError(error.into())))
    }
}

/// Wraps the driver's error as SeaORM does, so that the store classifies it in the same way.
pub(crate) fn db_error(error: sqlx::Error) -> DbErr {
    DbErr::Exec(RuntimeErr::SqlxError(error.into()))
}
