//! Begins and ends a transaction of sqlx that outbox owns.

use std::any::Any;

use async_trait::async_trait;
use sea_orm::{ConnAcquireErr, DatabaseConnection, DbErr, QueryResult};
use sqlx::{AssertSqlSafe, Pool, Transaction};
use sqlx_core::transaction::TransactionManager;

use super::{SqlxConnection, SqlxDatabase, sqlx_connection::db_error};
use crate::db::dialect::Query;

/// A transaction of sqlx on the database `D`.
pub(super) struct OwnedTransaction<D: SqlxDatabase> {
    pub(super) connection: SqlxConnection<D, Transaction<'static, D>>,
    /// outbox's pools count the connection as taken until this value is dropped.
    pub(super) _db: Option<DatabaseConnection>,
}

/// An [`OwnedTransaction`] on any database.
#[async_trait]
pub(super) trait ErasedTransaction: Any + Send + Sync {
    fn connection(&self) -> &dyn Query;

    /// Returns the `SqlxCell` that handlers borrow.
    fn cell(&self) -> &(dyn Any + Send + Sync);

    /// Returns the address of the connection that handlers borrow, unless one does that now.
    fn address(&self) -> Option<usize>;

    /// Returns the number of transactions that the driver counts as open: this one, and its nested ones.
    async fn depth(&self) -> usize;

    async fn query_unprepared(&self, sql: String) -> Result<Vec<QueryResult>, DbErr>;

    async fn commit(self: Box<Self>) -> Result<(), DbErr>;

    async fn rollback(self: Box<Self>) -> Result<(), DbErr>;
}

impl<D: SqlxDatabase> OwnedTransaction<D> {
    /// `pool` is the pool inside `db`.
    pub(super) async fn begin(
        db: DatabaseConnection,
        pool: Pool<D>,
        text: String,
    ) -> Result<Self, DbErr> {
        // The pool's errors become those of SeaORM, because a lack of connections must not count as a broken one.
        let tx = pool
            .begin_with(AssertSqlSafe(text))
            .await
            .map_err(|error| match error {
                sqlx::Error::PoolTimedOut => DbErr::ConnectionAcquire(ConnAcquireErr::Timeout),
                sqlx::Error::PoolClosed => {
                    DbErr::ConnectionAcquire(ConnAcquireErr::ConnectionClosed)
                }
                error => db_error(error),
            })?;
        Ok(Self {
            connection: SqlxConnection::new(tx),
            _db: Some(db),
        })
    }
}

#[async_trait]
impl<D: SqlxDatabase> ErasedTransaction for OwnedTransaction<D> {
    fn connection(&self) -> &dyn Query {
        &self.connection
    }

    fn address(&self) -> Option<usize> {
        let tx = self.connection.cell.try_lock().ok()?;
        Some(std::ptr::from_ref::<D::Connection>(&tx).addr())
    }

    fn cell(&self) -> &(dyn Any + Send + Sync) {
        &self.connection.cell
    }

    async fn depth(&self) -> usize {
        D::TransactionManager::get_transaction_depth(&*self.connection.cell.lock().await)
    }

    async fn query_unprepared(&self, sql: String) -> Result<Vec<QueryResult>, DbErr> {
        let mut tx = self.connection.cell.lock().await;
        D::query_unprepared(&mut tx, sql).await.map_err(db_error)
    }

    async fn commit(self: Box<Self>) -> Result<(), DbErr> {
        let Self { connection, _db } = *self;
        connection
            .cell
            .into_inner()
            .commit()
            .await
            .map_err(db_error)
    }

    async fn rollback(self: Box<Self>) -> Result<(), DbErr> {
        let Self { connection, _db } = *self;
        let mut tx = connection.cell.into_inner();
        // A nested transaction that was leaked is never dropped. If the driver still counted it, the next transaction
        // on this connection would be only a savepoint.
        for _ in 1..D::TransactionManager::get_transaction_depth(&tx) {
            D::TransactionManager::rollback(&mut tx)
                .await
                .map_err(db_error)?;
        }
        tx.rollback().await.map_err(db_error)
    }
}
