//! Defines the transaction that `bus.begin()` returns.
//!
//! The transaction passes each statement on to SeaORM, and records failures. So its commit can return an error if the
//! database has already rolled the transaction back.

use std::{
    fmt,
    ops::Deref,
    pin::Pin,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{BusTx, Coverage, OpenTx, Store, UnitOfWork},
};
use sea_orm::{
    AccessMode, ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, ExecResult, IsolationLevel,
    QueryResult, Statement, TransactionError, TransactionOptions, TransactionTrait,
};
use tokio::runtime::Handle;

use super::{
    lazy_guard::LazyGuard,
    open_check::{CANCELLED, ENDED},
    writer::Writer,
};
use crate::{
    SeaOrm,
    db::{
        echo,
        error::{Code, NESTED_BEGIN, code, refused},
        guard::COMMIT,
        keyed_events::KeyedEvents,
        last_statements::LastStatements,
        unguarded::TransactionHistory,
    },
    task::detach,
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
/// SeaORM. Any other statement, or a nested transaction, adds two for a savepoint, and three on MySQL. A statement after an event with a key adds
/// one, which gives the event its position in the order of the commits. So publish last.
///
/// A transaction that is used as a `&DatabaseTransaction` can lack that savepoint. If code then sends `ROLLBACK` and `BEGIN`
/// through the `&DatabaseTransaction`, `commit` reports success although the earlier work is lost. Take
/// `&impl InTransaction` or `&impl ConnectionTrait` in your functions to avoid that.
pub struct Transaction {
    /// The open transaction. It is `None` only after `commit` or `rollback` has consumed this value.
    open: Option<LazyGuard>,
    unit: UnitOfWork,
    keyed_events: Arc<KeyedEvents>,
    /// Why the transaction refuses further statements. After MySQL or the driver has rolled it back, each would commit
    /// separately. After a cancelled statement on MySQL, each could get another statement's answer.
    ended: OnceLock<&'static str>,
    /// The Tokio runtime for the rollback after a drop. The drop can happen on a thread outside any runtime.
    runtime: Handle,
}

impl Transaction {
    pub(crate) async fn start(bus: &outbox_core::Bus<SeaOrm>) -> Result<Self, StoreError> {
        let (tx, unit) = bus
            .begin(|options| LazyGuard::begin(bus.store(), options))
            .await?;
        Ok(Self {
            open: Some(LazyGuard::new(bus.store(), tx)?),
            unit,
            keyed_events: Arc::default(),
            ended: OnceLock::new(),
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
        if let Err(refusal) = self.unit.check_commit() {
            let _ = self.rollback().await;
            return Err(refusal);
        }
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        let store = open.store().clone();
        let mut coverage = open.coverage();
        if coverage == Coverage::Partial {
            self.keyed_events.note_statement();
        }
        let renumbering = LastStatements::renumbering(&self.keyed_events);
        if renumbering.renumbers() {
            // The rows in memory have their old numbers.
            coverage = Coverage::Partial;
        }
        let renumbering = store.restoring_session(renumbering, self.unit.options());
        let commit = async {
            let Some(&why) = self.ended.get() else {
                return open.commit(self.history(), renumbering).await;
            };
            // The commit fails without asking the database. With
            // `autocommit = 0`, a later statement can have begun a new transaction, which would pass for the original
            // one.
            let _ = open.rollback(self.history()).await;
            Err(refused(StoreErrorKind::TransactionLost, COMMIT, why))
        };
        // The box keeps the caller's future small. In a debug build, each `await` of it takes its size on the stack.
        self.unit
            .commit(coverage, Box::pin(commit), || store.notify())
            .await
    }

    /// Rolls back, and waits until the rollback is complete.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the connection broke. The database then rolls back on its own.
    pub async fn rollback(mut self) -> Result<(), StoreError> {
        match self.open.take() {
            Some(open) => Box::pin(open.rollback(self.history())).await,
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
        if let Some(&why) = self.ended.get() {
            return Err(refused(
                StoreErrorKind::TransactionLost,
                "write an event",
                why,
            ));
        }
        Ok(self.open())
    }

    /// Runs a statement of the application, and records whether the statement fails.
    async fn watch<T>(&self, work: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
        if let Some(&why) = self.ended.get() {
            return Err(DbErr::Custom(why.to_owned()));
        }
        // A concurrent `publish` can run before `work`, and a cancelled statement can still wait on the server.
        self.keyed_events.note_statement();
        let mut unfinished = EndOnDrop {
            ended: &self.ended,
            why: echo::can_hang(self.open().plain()).then_some(CANCELLED),
        };
        let result = self.unit.watch(work).await;
        unfinished.why = None;
        self.keyed_events.note_statement();
        if result.as_ref().is_err_and(ends_transaction) {
            self.ended.get_or_init(|| ENDED);
        }
        result
    }

    /// Lets an INSERT on SeaORM's own transaction find this one.
    fn note_lent(&self) {
        let store = self.open().store();
        self.keyed_events.lend(store.connections.user());
    }

    /// Sets the [guard savepoint](crate::db::guard), and begins a nested transaction.
    async fn begin_nested(
        &self,
        options: TransactionOptions,
    ) -> Result<DatabaseTransaction, DbErr> {
        let tx = self.watch(self.open().guarded()).await?;
        self.note_lent();
        let mut unfinished = EndOnDrop {
            ended: &self.ended,
            why: Some(NESTED_BEGIN),
        };
        let nested = tx.begin_with_options(options).await?;
        unfinished.why = None;
        Ok(nested)
    }
}

/// Ends a transaction for the reason `why` if it is dropped before the operation has finished.
struct EndOnDrop<'a> {
    ended: &'a OnceLock<&'static str>,
    why: Option<&'static str>,
}

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(why) = self.why {
            self.ended.get_or_init(|| why);
        }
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
    detach(runtime, async move {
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
        let writer = Writer::from(self.open_unless_ended()?.plain());
        Ok(BusTx {
            writer: writer.recording(&self.keyed_events),
            unit: Some(&self.unit),
        })
    }
}

impl Deref for Transaction {
    type Target = DatabaseTransaction;

    fn deref(&self) -> &DatabaseTransaction {
        self.note_lent();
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
        // `publish_checked` begins with such a statement, and then does not know this transaction.
        self.note_lent();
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
        self.begin_with_config(None, None).await
    }

    async fn begin_with_config(
        &self,
        isolation_level: Option<IsolationLevel>,
        access_mode: Option<AccessMode>,
    ) -> Result<DatabaseTransaction, DbErr> {
        let options = TransactionOptions {
            isolation_level,
            access_mode,
            sqlite_transaction_mode: None,
        };
        self.begin_nested(options).await
    }

    async fn begin_with_options(
        &self,
        options: TransactionOptions,
    ) -> Result<DatabaseTransaction, DbErr> {
        self.begin_nested(options).await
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
        self.transaction_with_config(callback, None, None).await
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
        let nested = self.begin_with_config(isolation_level, access_mode).await?;
        let result = callback(&nested).await;
        match result {
            Ok(_) => nested.commit().await?,
            Err(_) => nested.rollback().await?,
        }
        result.map_err(TransactionError::Transaction)
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction")
            .field("ended", &self.ended)
            .finish_non_exhaustive()
    }
}
