//! Defines the transaction that `bus.begin()` returns.
//!
//! The transaction passes each statement on to SeaORM, and records failures. So its commit can return an error if the
//! database has already rolled the transaction back.

use std::{
    fmt,
    ops::Deref,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{BusTx, OpenTx, Store, UnitOfWork},
};
use sea_orm::{
    AccessMode, ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, ExecResult, IsolationLevel,
    QueryResult, Statement, TransactionError, TransactionOptions, TransactionTrait,
};
use tokio::runtime::Handle;

use super::{lazy_guard::LazyGuard, open_check::ENDED};
use crate::{
    SeaOrm,
    db::{
        error::{Code, code, refused},
        guard::COMMIT,
        unguarded::TransactionHistory,
    },
};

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
///
/// # Round trips
///
/// A transaction of `SELECT`, `INSERT`, `UPDATE`, `DELETE` and `WITH` statements takes as many round trips as one of
/// SeaORM. Any other statement, or a nested transaction, adds two for a savepoint.
///
/// A transaction that is used as a `&DatabaseTransaction` can lack that savepoint. If code then sends `ROLLBACK` and `BEGIN`
/// through the `&DatabaseTransaction`, `commit` reports success although the earlier work is lost. Take
/// `&impl InTransaction` or `&impl ConnectionTrait` in your functions to avoid that.
pub struct Transaction {
    /// The open transaction. It is `None` only after `commit` or `rollback` has consumed this value.
    open: Option<LazyGuard>,
    unit: UnitOfWork,
    /// Whether MySQL has rolled the transaction back, as it does at a deadlock. Later statements are then refused, because
    /// each would commit separately.
    ended: AtomicBool,
    /// The Tokio runtime for the rollback after a drop. The drop can happen on a thread outside any runtime.
    runtime: Handle,
}

impl Transaction {
    pub(crate) async fn start(bus: &outbox_core::Bus<SeaOrm>) -> Result<Self, StoreError> {
        let (open, unit) = bus.begin(LazyGuard::begin(bus.store())).await?;
        Ok(Self {
            open: Some(open),
            unit,
            ended: AtomicBool::new(false),
            runtime: Handle::current(),
        })
    }

    /// Commits, and notifies the relay.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. After [`CommitUnknown`](StoreErrorKind::CommitUnknown) the work may have been committed. After
    /// every other error it was not.
    ///
    /// # Cancel safety
    ///
    /// A commit that has begun continues even if the future is dropped. After the store's statement time-out, its
    /// outcome is unknown.
    pub async fn commit(mut self) -> Result<(), StoreError> {
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        let store = open.store().clone();
        let coverage = open.coverage();
        let commit = async {
            if !self.ended.load(Ordering::Relaxed) {
                return open.commit(self.history()).await;
            }
            // MySQL has rolled the transaction back, so the commit fails without asking the database. With
            // `autocommit = 0`, a later statement can have begun a new transaction, which would pass for the original
            // one.
            let _ = open.rollback(self.history()).await;
            Err(refused(StoreErrorKind::TransactionLost, COMMIT, ENDED))
        };
        self.unit.commit(coverage, commit, || store.notify()).await
    }

    /// Rolls back, and waits until the rollback is complete.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the connection broke. The database then rolls back on its own.
    pub async fn rollback(mut self) -> Result<(), StoreError> {
        match self.open.take() {
            Some(open) => open.rollback(self.history()).await,
            None => Ok(()),
        }
    }

    /// Returns whether all statements that passed through this value have succeeded.
    fn history(&self) -> TransactionHistory {
        if self.unit.has_succeeded() {
            TransactionHistory::Intact
        } else {
            TransactionHistory::Interrupted
        }
    }

    fn open(&self) -> &LazyGuard {
        still_open(self.open.as_ref())
    }

    /// Returns the open transaction, or an error if the database is known to have rolled it back.
    fn open_unless_ended(&self) -> Result<&LazyGuard, StoreError> {
        if self.ended.load(Ordering::Relaxed) {
            return Err(refused(
                StoreErrorKind::TransactionLost,
                "write an event",
                ENDED,
            ));
        }
        Ok(self.open())
    }

    /// Runs a statement of the application, and records whether the statement fails.
    async fn watch<T>(&self, work: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
        if self.ended.load(Ordering::Relaxed) {
            return Err(DbErr::Custom(ENDED.to_owned()));
        }
        let result = self.unit.watch(work).await;
        if result.as_ref().is_err_and(ends_transaction) {
            self.ended.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Sets the [guard savepoint](crate::db::guard), and returns SeaORM's transaction, on which a nested transaction
    /// can then begin.
    async fn guarded(&self) -> Result<&DatabaseTransaction, DbErr> {
        self.watch(self.open().guarded()).await
    }
}

/// Returns whether MySQL has rolled back the whole transaction: after a deadlock (1213), a row that has changed since
/// it was read (1020, on MariaDB), or too many locks (1206).
fn ends_transaction(error: &DbErr) -> bool {
    matches!(code(error), Some(Code::MySql(1213 | 1020 | 1206)))
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let Some(open) = self.open.take() {
            spawn_rollback(&self.runtime, open.rollback(self.history()));
        }
    }
}

/// Runs the rollback of a dropped transaction in a separate task, because `drop` cannot await it.
pub(super) fn spawn_rollback(
    runtime: &Handle,
    rollback: impl Future<Output = Result<(), StoreError>> + Send + 'static,
) {
    runtime.spawn(async move {
        if let Err(error) = rollback.await {
            tracing::debug!(%error, "a dropped transaction could not be rolled back; \
                the database rolls it back when the connection closes");
        }
    });
}

/// Returns the transaction in the field `open` of its owner.
pub(super) fn still_open<T>(open: Option<T>) -> T {
    // Proof: only `commit`, `rollback` and `drop` take the transaction, and each consumes its owner.
    open.unwrap_or_else(|| unreachable!("a transaction was used after its end"))
}

impl OpenTx<SeaOrm> for Transaction {
    fn for_bus(&self) -> Result<BusTx<'_, SeaOrm>, StoreError> {
        Ok(BusTx {
            writer: self.open_unless_ended()?.plain().into(),
            unit: Some(&self.unit),
        })
    }
}

impl Deref for Transaction {
    type Target = DatabaseTransaction;

    fn deref(&self) -> &DatabaseTransaction {
        self.open().lend()
    }
}

#[async_trait]
impl ConnectionTrait for Transaction {
    fn get_database_backend(&self) -> DbBackend {
        self.open().plain().get_database_backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        self.watch(async {
            let tx = self.open().for_statement(&statement.sql).await?;
            tx.execute_raw(statement).await
        })
        .await
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.watch(async {
            let tx = self.open().for_statement(sql).await?;
            tx.execute_unprepared(sql).await
        })
        .await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        self.watch(async {
            let tx = self.open().for_statement(&statement.sql).await?;
            tx.query_one_raw(statement).await
        })
        .await
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.watch(async {
            let tx = self.open().for_statement(&statement.sql).await?;
            tx.query_all_raw(statement).await
        })
        .await
    }

    fn support_returning(&self) -> bool {
        self.open().plain().support_returning()
    }
}

/// A nested transaction is an ordinary `DatabaseTransaction`, which SeaORM implements with a savepoint.
#[async_trait]
impl TransactionTrait for Transaction {
    type Transaction = DatabaseTransaction;

    async fn begin(&self) -> Result<DatabaseTransaction, DbErr> {
        self.guarded().await?.begin().await
    }

    async fn begin_with_config(
        &self,
        isolation_level: Option<IsolationLevel>,
        access_mode: Option<AccessMode>,
    ) -> Result<DatabaseTransaction, DbErr> {
        let tx = self.guarded().await?;
        tx.begin_with_config(isolation_level, access_mode).await
    }

    async fn begin_with_options(
        &self,
        options: TransactionOptions,
    ) -> Result<DatabaseTransaction, DbErr> {
        self.guarded().await?.begin_with_options(options).await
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
        let tx = self.guarded().await.map_err(TransactionError::Connection)?;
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
        let tx = self.guarded().await.map_err(TransactionError::Connection)?;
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
