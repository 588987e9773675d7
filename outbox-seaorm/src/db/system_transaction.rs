//! Runs outbox's own transactions on the system's pool. Each has an idle limit, so that a frozen process loses its locks.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use outbox_core::{error::StoreError, failpoint::Failpoint};
use sea_orm::{ConnectionTrait, DbErr, QueryResult, Statement};
use tokio::{runtime::Handle, sync::MutexGuard, time::timeout};

use super::{
    auto_rollback,
    driver::{AnyTransaction, SqlLibrary},
    echo,
    handle::{StoreFuture, read_result},
    rows::SqlRow,
};
use crate::{
    db::{
        Db,
        dialect::{Durability, together},
        error::failed,
        guard,
        pools::Pools,
        step,
    },
    task::detach,
};

/// The server ends a transaction whose process sends nothing for this time.
const IDLE_LIMIT: Duration = Duration::from_secs(5);
/// The longest time for the rollback of a dropped transaction. The rollback runs behind the transaction's cancelled
/// statement, which can wait 50 seconds for a lock on MySQL.
const RESET_TIMEOUT: Duration = Duration::from_secs(60);

/// A transaction in which only outbox's statements run. Dropping it rolls it back.
pub(crate) struct SystemTransaction<'a> {
    pub(crate) db: &'a Db,
    inner: ResettingTransaction,
    /// The operation that this transaction's errors name.
    pub(crate) operation: &'static str,
    /// On SQLite, the transaction holds this process's lock for writes.
    _writer: Option<MutexGuard<'a, ()>>,
}

impl<'a> SystemTransaction<'a> {
    pub(crate) fn begin(db: &'a Db, operation: &'static str) -> StoreFuture<'a, Self> {
        Self::begin_with(db, operation, IDLE_LIMIT, Durability::Durable)
    }

    /// Begins a transaction whose commit may return before it is on the disk, on databases that can do so for a single
    /// transaction. Use it only for changes that may be lost in a crash of the database.
    pub(crate) fn begin_volatile(db: &'a Db, operation: &'static str) -> StoreFuture<'a, Self> {
        Self::begin_with(db, operation, IDLE_LIMIT, Durability::Volatile)
    }

    /// Begins a transaction that the server ends if this process sends nothing for as long as `idle`. Without that limit, a
    /// frozen process would keep all others waiting for its locks.
    pub(crate) fn begin_with(
        db: &'a Db,
        operation: &'static str,
        idle: Duration,
        durability: Durability,
    ) -> StoreFuture<'a, Self> {
        Box::pin(async move {
            let connections = &db.connections;
            let writer = connections.writer().await;
            let pools = Arc::clone(connections);
            let dialect = db.dialect();
            let begin = async move {
                let library = match dialect.combines_boundaries() {
                    true => SqlLibrary::Sqlx,
                    false => SqlLibrary::SeaOrm,
                };
                let tx = guard::begin_plain(
                    Arc::clone(&pools),
                    library,
                    dialect.transaction_settings(idle, durability),
                )
                .await?;
                Ok(ResettingTransaction {
                    tx: Some(tx),
                    pools,
                    reset: dialect.reset_settings(),
                })
            };
            Ok(Self {
                db,
                inner: db.uncancelled(operation, begin).await?,
                operation,
                _writer: writer,
            })
        })
    }

    /// Runs a statement, and returns the number of rows that it has affected.
    pub(crate) fn execute(&self, statement: Statement) -> StoreFuture<'_, u64> {
        Box::pin(async move {
            let point = Failpoint::after(|| step(self.operation, &statement));
            let run = async {
                let tagged = self.db.connections.tagged(statement);
                self.inner.tx()?.execute_raw(tagged).await
            };
            let done = self.db.bounded(self.operation, run).await?;
            point.passed();
            Ok(done.rows_affected())
        })
    }

    /// Runs statements that must not depend on each other's changes. On PostgreSQL, they become one statement, which saves
    /// round trips.
    pub(crate) async fn execute_all(&self, statements: Vec<Statement>) -> Result<(), StoreError> {
        for statement in together(statements) {
            self.execute(statement).await?;
        }
        Ok(())
    }

    /// Runs a query, and converts each row with `read`.
    pub(crate) fn fetch<'b, T: Send + 'b>(
        &'b self,
        statement: Statement,
        read: impl FnMut(SqlRow<'_>) -> Result<T, DbErr> + Send + 'b,
    ) -> StoreFuture<'b, Vec<T>> {
        read_result(self.operation, self.query(statement), Box::new(read))
    }

    fn query(&self, statement: Statement) -> StoreFuture<'_, Vec<QueryResult>> {
        let run = async move {
            let tagged = self.db.connections.tagged(statement);
            self.inner.tx()?.query_all_raw(tagged).await
        };
        Box::pin(self.db.bounded(self.operation, run))
    }

    /// Returns the transaction, for code that also runs in the application's transactions. Statements on the result
    /// have no time-out, so the caller must limit its wait.
    pub(crate) fn connection(&self) -> Result<&AnyTransaction, StoreError> {
        let tx = self.inner.tx();
        tx.map_err(|error| failed(self.operation, &error))
    }

    pub(crate) fn commit(self) -> StoreFuture<'a, ()> {
        let Self {
            db,
            inner,
            operation,
            _writer: writer,
        } = self;
        Box::pin(async move {
            let _writer = writer;
            db.uncancelled(operation, inner.commit()).await?;
            Failpoint::after(|| format!("{operation}: COMMIT")).passed();
            Ok(())
        })
    }

    /// Rolls back. An error is ignored, because the database then rolls back when the connection closes.
    pub(crate) fn rollback(self) -> BoxFuture<'a, ()> {
        let Self {
            db,
            inner,
            operation,
            _writer: writer,
        } = self;
        Box::pin(async move {
            let _writer = writer;
            let _ = db.uncancelled(operation, inner.rollback()).await;
        })
    }
}

/// A transaction that removes its settings from the connection when it ends or is dropped. The connection may belong to
/// the user's pool, where an idle limit would end the application's session.
struct ResettingTransaction {
    /// This is `None` once the commit or rollback has taken the transaction.
    tx: Option<AnyTransaction>,
    pools: Arc<Pools>,
    /// The statement that removes the settings, if they would outlast the transaction.
    reset: Option<&'static str>,
}

impl ResettingTransaction {
    fn tx(&self) -> Result<&AnyTransaction, DbErr> {
        self.tx.as_ref().ok_or_else(ended)
    }

    async fn commit(mut self) -> Result<(), DbErr> {
        // The reset removes the time-out for idle transactions, so it goes in one round trip with the COMMIT. Otherwise
        // a process that froze between the two would keep its locks forever. COMMIT comes last, because a server can
        // answer a failed COMMIT with the success of a later statement. After an error, `drop` rolls back and resets.
        if let Some(reset) = self.reset {
            self.tx()?
                .execute_unprepared(&format!("{reset}; COMMIT"))
                .await?;
        }
        auto_rollback::commit(self.tx.take().ok_or_else(ended)?).await
    }

    async fn rollback(mut self) -> Result<(), DbErr> {
        rollback(self.tx.take().ok_or_else(ended)?, self.reset).await
    }
}

impl Drop for ResettingTransaction {
    fn drop(&mut self) {
        // The driver rolls a dropped transaction back. That is not enough on MySQL, which has settings to reset and may
        // have unread answers, or if SQLite may already have rolled the transaction back.
        if let Some(tx) = self.tx.take()
            && let Ok(runtime) = Handle::try_current()
            && (self.reset.is_some() || auto_rollback::is_possible(&tx))
        {
            let reset = self.reset;
            let rollback = self.pools.bounded_detached(Some(IDLE_LIMIT), async move {
                echo::catch_up(&tx).await?;
                rollback(tx, reset).await
            });
            detach(&runtime, timeout(RESET_TIMEOUT, rollback));
        }
    }
}

async fn rollback(tx: AnyTransaction, reset: Option<&str>) -> Result<(), DbErr> {
    if let Some(reset) = reset {
        let sql = format!("ROLLBACK; {reset}");
        // The statement gets a second try, because the first error can be the unread answer of a cancelled statement.
        if tx.execute_unprepared(&sql).await.is_err() {
            tx.execute_unprepared(&sql).await?;
        }
    }
    auto_rollback::rollback(tx).await
}

fn ended() -> DbErr {
    DbErr::Custom("the transaction has ended".to_owned())
}
