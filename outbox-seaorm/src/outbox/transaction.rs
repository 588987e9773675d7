//! The transaction that `bus.begin()` returns.

use std::{
    fmt,
    ops::Deref,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{OpenTx, UnitOfWork},
};
use sea_orm::{
    AccessMode, ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, ExecResult, IsolationLevel,
    QueryResult, Statement, TransactionError, TransactionOptions, TransactionTrait,
};

use crate::{
    SeaOrm,
    db::error::{Code, code, refused},
};

pub(crate) const ENDED: &str = "the database rolled this transaction back after an error, such as a deadlock, and the program \
    ignored that error; begin a new transaction";

/// An open transaction, from `bus.begin()`.
///
/// Pass it to SeaORM's entities and queries, and to `bus.publish`:
///
/// ```no_run
/// # use outbox_core::IntegrationEvent;
/// # use sea_orm::ActiveModelTrait;
/// # mod order {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "orders")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i64 }
/// #     impl ActiveModelBehavior for ActiveModel {}
/// # }
/// # async fn example(bus: outbox_seaorm::Bus, order: order::ActiveModel, order_placed: impl IntegrationEvent) -> Result<(), Box<dyn std::error::Error>> {
/// let tx = bus.begin().await?;
/// order.insert(&tx).await?;
/// bus.publish(&tx, &order_placed).await?;
/// tx.commit().await?;
/// # Ok(()) }
/// ```
///
/// Dropping it rolls back. You can also pass `&tx` to a function that takes SeaORM's `&DatabaseTransaction`.
///
/// On MySQL and MariaDB, never ignore a deadlock in such a function or in a nested transaction. The database has rolled
/// everything back, and commits each later statement separately. [`commit`](Self::commit) returns an error then, and on
/// MariaDB `publish` does, too, but your own statements do not.
///
/// In two cases SeaORM's own `commit()` reports success without committing: after a database error that the program
/// ignored (PostgreSQL, MySQL), and while a nested transaction is still open. [`commit`](Self::commit) returns an error
/// then.
pub struct Transaction {
    unit: UnitOfWork<SeaOrm>,
    /// MySQL rolls a transaction back at a deadlock. Later statements on this connection would each commit separately.
    ended: AtomicBool,
}

impl Transaction {
    /// Commits, and notifies the relay.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. After [`CommitUnknown`](StoreErrorKind::CommitUnknown) the work may have been committed. After
    /// every other error it was not.
    ///
    /// # Cancel safety
    ///
    /// A commit that has begun continues even if the future is dropped. After the store's statement time-out, its outcome is unknown.
    pub async fn commit(self) -> Result<(), StoreError> {
        self.unit.commit().await
    }

    /// Rolls back, and waits until the rollback is complete.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the connection broke. The database then rolls back on its own.
    pub async fn rollback(self) -> Result<(), StoreError> {
        self.unit.rollback().await
    }

    fn check(&self) -> Result<&DatabaseTransaction, DbErr> {
        if self.ended.load(Ordering::Relaxed) {
            return Err(DbErr::Custom(ENDED.to_owned()));
        }
        Ok(self.unit.tx())
    }

    fn watch<T>(&self, result: Result<T, DbErr>) -> Result<T, DbErr> {
        if let Err(error) = &result
            // Deadlock, changed since last read (MariaDB), too many locks.
            && matches!(code(error), Some(Code::MySql(1213 | 1020 | 1206)))
        {
            self.ended.store(true, Ordering::Relaxed);
        }
        result
    }
}

impl OpenTx<SeaOrm> for Transaction {
    fn open_tx(&self) -> Result<&DatabaseTransaction, StoreError> {
        self.check()
            .map_err(|_| refused(StoreErrorKind::TransactionLost, "write an event", ENDED))
    }

    fn notifies_relay(&self) -> bool {
        true
    }
}

impl From<UnitOfWork<SeaOrm>> for Transaction {
    fn from(unit: UnitOfWork<SeaOrm>) -> Self {
        Self {
            unit,
            ended: AtomicBool::new(false),
        }
    }
}

impl From<Transaction> for UnitOfWork<SeaOrm> {
    fn from(tx: Transaction) -> Self {
        tx.unit
    }
}

impl Deref for Transaction {
    type Target = DatabaseTransaction;

    fn deref(&self) -> &DatabaseTransaction {
        self.unit.tx()
    }
}

#[async_trait]
impl ConnectionTrait for Transaction {
    fn get_database_backend(&self) -> DbBackend {
        self.unit.tx().get_database_backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        self.watch(self.check()?.execute_raw(statement).await)
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.watch(self.check()?.execute_unprepared(sql).await)
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        self.watch(self.check()?.query_one_raw(statement).await)
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.watch(self.check()?.query_all_raw(statement).await)
    }

    fn support_returning(&self) -> bool {
        self.unit.tx().support_returning()
    }
}

/// Nested transactions are savepoints of SeaORM's own.
#[async_trait]
impl TransactionTrait for Transaction {
    type Transaction = DatabaseTransaction;

    async fn begin(&self) -> Result<DatabaseTransaction, DbErr> {
        self.check()?.begin().await
    }

    async fn begin_with_config(
        &self,
        isolation_level: Option<IsolationLevel>,
        access_mode: Option<AccessMode>,
    ) -> Result<DatabaseTransaction, DbErr> {
        let tx = self.check()?;
        tx.begin_with_config(isolation_level, access_mode).await
    }

    async fn begin_with_options(
        &self,
        options: TransactionOptions,
    ) -> Result<DatabaseTransaction, DbErr> {
        self.check()?.begin_with_options(options).await
    }

    async fn transaction<F, T, E>(&self, callback: F) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(
                &'c DatabaseTransaction,
            ) -> Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'c>>
            + Send,
        T: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        let tx = self.check().map_err(TransactionError::Connection)?;
        tx.transaction(callback).await
    }

    async fn transaction_with_config<F, T, E>(
        &self,
        callback: F,
        isolation_level: Option<IsolationLevel>,
        access_mode: Option<AccessMode>,
    ) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(
                &'c DatabaseTransaction,
            ) -> Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'c>>
            + Send,
        T: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        let tx = self.check().map_err(TransactionError::Connection)?;
        tx.transaction_with_config(callback, isolation_level, access_mode)
            .await
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction")
            .field("ended", &self.ended)
            .finish_non_exhaustive()
    }
}
