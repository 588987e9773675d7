//! Transactions of the framework's own, on the system's connections.

use std::{sync::Arc, time::Duration};

use outbox_core::{error::StoreError, failpoint::Failpoint};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, QueryResult, Statement};
use tokio::{runtime::Handle, sync::MutexGuard, time::timeout};

use super::{
    auto_rollback,
    rows::{Row, read_all},
};
use crate::db::{
    Db,
    dialect::{Query, Task, together},
    error::failed,
    guard,
    pools::Pools,
    step,
};

/// A process that sends nothing for so long loses its transaction.
const IDLE: Duration = Duration::from_secs(5);
/// How long a dropped transaction waits for a connection of a shared pool. A cancelled statement can wait 50 s for a lock.
const RESET_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct SystemTransaction<'a> {
    pub(crate) db: &'a Db,
    session: Session,
    pub(crate) operation: &'static str,
    _writer: Option<MutexGuard<'a, ()>>,
}

impl<'a> SystemTransaction<'a> {
    pub(crate) async fn begin(db: &'a Db, operation: &'static str) -> Result<Self, StoreError> {
        Self::begin_with(db, operation, IDLE, true).await
    }

    /// Begins a transaction whose commit may return before it is on the disk, on databases that can do so for a single
    /// transaction. For changes that may be lost when the database crashes.
    pub(crate) async fn begin_volatile(
        db: &'a Db,
        operation: &'static str,
    ) -> Result<Self, StoreError> {
        Self::begin_with(db, operation, IDLE, false).await
    }

    /// The server ends the transaction if this process sends nothing for as long as `idle`. Otherwise a frozen process
    /// would keep all others waiting for its locks.
    pub(crate) async fn begin_with(
        db: &'a Db,
        operation: &'static str,
        idle: Duration,
        durable: bool,
    ) -> Result<Self, StoreError> {
        let connections = &db.connections;
        let writer = connections.writer().await;
        let pools = Arc::clone(connections);
        let dialect = db.dialect();
        let begin = async move {
            let tx = guard::begin_plain(
                Arc::clone(&pools),
                dialect.transaction_settings(idle, durable),
            )
            .await?;
            Ok(Session {
                tx: Some(tx),
                pools,
                reset: dialect.reset_settings(),
            })
        };
        Ok(Self {
            db,
            session: db.uncancelled(operation, begin).await?,
            operation,
            _writer: writer,
        })
    }

    pub(crate) async fn execute(&self, statement: Statement) -> Result<u64, StoreError> {
        let point = Failpoint::after(|| step(self.operation, &statement));
        let done = self
            .db
            .bounded(self.operation, async {
                self.session
                    .tx()?
                    .execute_raw(self.db.connections.tagged(statement))
                    .await
            })
            .await?;
        point.passed();
        Ok(done.rows_affected())
    }

    /// Runs statements of which none sees what another one changes. On PostgreSQL they are one, which saves round trips.
    pub(crate) async fn execute_all(&self, statements: Vec<Statement>) -> Result<(), StoreError> {
        for statement in together(statements) {
            self.execute(statement).await?;
        }
        Ok(())
    }

    /// Runs a query, and converts each row with `read`.
    pub(crate) async fn fetch<T>(
        &self,
        statement: Statement,
        read: impl FnMut(Row<'_>) -> Result<T, DbErr>,
    ) -> Result<Vec<T>, StoreError> {
        self.db
            .bounded(self.operation, async {
                read_all(
                    &self
                        .session
                        .tx()?
                        .query_all_raw(self.db.connections.tagged(statement))
                        .await?,
                    read,
                )
            })
            .await
    }

    /// For code that also runs in the transactions of the application. The caller limits the wait for its statements.
    pub(crate) fn connection(&self) -> Result<&DatabaseTransaction, StoreError> {
        let tx = self.session.tx();
        tx.map_err(|error| failed(self.operation, &error))
    }

    pub(crate) async fn commit(self) -> Result<(), StoreError> {
        self.db
            .uncancelled(self.operation, self.session.commit())
            .await?;
        Failpoint::after(|| format!("{}: COMMIT", self.operation)).passed();
        Ok(())
    }

    /// If this fails, the database rolls back when the connection closes.
    pub(crate) async fn rollback(self) {
        let _ = self
            .db
            .uncancelled(self.operation, self.session.rollback())
            .await;
    }
}

impl Query for SystemTransaction<'_> {
    fn row(&self, statement: Statement) -> Task<'_, Option<QueryResult>> {
        Box::pin(async { self.session.tx()?.query_one_raw(statement).await })
    }
}

/// A transaction whose connection returns to its pool without our settings. The pool can be the application's.
struct Session {
    /// `None` once the transaction ends.
    tx: Option<DatabaseTransaction>,
    pools: Arc<Pools>,
    reset: Option<&'static str>,
}

impl Session {
    fn tx(&self) -> Result<&DatabaseTransaction, DbErr> {
        self.tx.as_ref().ok_or_else(ended)
    }

    async fn commit(mut self) -> Result<(), DbErr> {
        // In one message, so that the idle limit holds for as long as the locks. After an error, `drop` resets it.
        // `COMMIT` is last, because a server can answer a failed `COMMIT` with the success of a later statement.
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

impl Drop for Session {
    fn drop(&mut self) {
        if let (Some(tx), Ok(runtime)) = (self.tx.take(), Handle::try_current())
            && (self.reset.is_some() || auto_rollback::is_possible(&tx))
        {
            let rollback = self.pools.limited(Some(IDLE), rollback(tx, self.reset));
            runtime.spawn(timeout(RESET_TIMEOUT, rollback));
        }
    }
}

async fn rollback(tx: DatabaseTransaction, reset: Option<&str>) -> Result<(), DbErr> {
    if let Some(reset) = reset {
        let sql = format!("ROLLBACK; {reset}");
        // The first error can be that of a cancelled statement, whose answer was not read.
        if tx.execute_unprepared(&sql).await.is_err() {
            tx.execute_unprepared(&sql).await?;
        }
    }
    auto_rollback::rollback(tx).await
}

fn ended() -> DbErr {
    DbErr::Custom("the transaction has ended".to_owned())
}
