//! Begins and rolls back the transactions of handlers and of `bus.begin()`.

use std::{pin::pin, sync::Arc, time::Duration};

use outbox_core::{
    Isolation,
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
    store::BeginOptions,
};
use sea_orm::{DbErr, IsolationLevel};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Db,
    driver::{AnyTransaction, SqlLibrary},
    echo,
    error::{overdue, refused},
    guard,
    last_statements::LastStatements,
    pools::Pools,
    rollback,
};
use crate::{
    db::dialect::{ConnectionOwner, KeeperForm, SessionKeeper},
    task::{detach, spawn},
};

/// A transaction that has not reached its handler yet. Dropping it rolls it back. On MySQL, the rollback also
/// reads the answers of a cancelled statement, and removes the idle time-out from a connection of the user's pool.
pub(crate) struct ResetOnDrop<'a> {
    db: &'a Db,
    tx: Option<AnyTransaction>,
}

impl<'a> ResetOnDrop<'a> {
    pub(crate) const fn new(db: &'a Db, tx: AnyTransaction) -> Self {
        Self { db, tx: Some(tx) }
    }

    pub(crate) fn get(&self) -> Result<&AnyTransaction, StoreError> {
        self.tx.as_ref().ok_or_else(ended)
    }

    pub(crate) fn into_inner(mut self) -> Result<AnyTransaction, StoreError> {
        self.tx.take().ok_or_else(ended)
    }
}

fn ended() -> StoreError {
    refused(
        StoreErrorKind::Other,
        guard::BEGIN,
        "the transaction has ended",
    )
}

impl Drop for ResetOnDrop<'_> {
    fn drop(&mut self) {
        let reset = self.db.handling_reset();
        if let Some(tx) = self.tx.take()
            && echo::can_hang(&tx)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            detach(&runtime, rollback::end(tx, reset));
        }
    }
}

impl Db {
    /// Begins a transaction on the handlers' pool. The caller must set the guard.
    pub(crate) async fn begin_handling(
        &self,
        driver: SqlLibrary,
        isolation: Option<IsolationLevel>,
    ) -> Result<guard::BegunTransaction, StoreError> {
        let connections = &self.connections;
        let pools = Arc::clone(connections);
        let begin = move || guard::begin_unguarded(Arc::clone(&pools), driver, isolation);
        let beginning = async {
            if connections.handlers_must_queue() {
                self.with_writer_lock(begin).await
            } else {
                begin().await
            }
        };
        let begun = connections
            .bounded(connections.acquire_timeout(), beginning)
            .await;
        begun.unwrap_or_else(|| Err(overdue(guard::BEGIN)))
    }

    /// Begins a guarded transaction on the application's pool.
    pub(crate) async fn begin_for_application(
        &self,
        driver: SqlLibrary,
        isolation: Option<Isolation>,
    ) -> Result<AnyTransaction, StoreError> {
        self.check_connection(guard::BEGIN)?;
        let pools = Arc::clone(&self.connections);
        let guard = self.dialect().guard(ConnectionOwner::Application);
        let isolation = self.isolation_level(isolation);
        self.with_writer_lock(move || {
            guard::begin(Arc::clone(&pools), driver, isolation, Some(guard))
        })
        .await
    }

    /// Converts the user's choice. SQLite has no levels, and SeaORM would log a warning there.
    pub(crate) fn isolation_level(&self, chosen: Option<Isolation>) -> Option<IsolationLevel> {
        Some(
            match chosen.filter(|_| !self.dialect().has_single_writer())? {
                Isolation::ReadCommitted => IsolationLevel::ReadCommitted,
                Isolation::RepeatableRead => IsolationLevel::RepeatableRead,
                _ => IsolationLevel::Serializable,
            },
        )
    }

    /// Returns the keeper of a transaction on the application's pool, if a handler has begun that transaction.
    fn application_keeper(&self, options: BeginOptions) -> Option<SessionKeeper> {
        let keeper = self.dialect().session_keeper(KeeperForm::Text);
        keeper.filter(|_| options.is_in_handler)
    }

    /// Returns the keeper of a transaction on the handlers' pool.
    pub(crate) fn handling_keeper(&self) -> Option<SessionKeeper> {
        let defaults = self.connections.session_defaults();
        let form = defaults.map_or(KeeperForm::Text, |defaults| defaults.keeper);
        self.dialect().session_keeper(form)
    }

    /// Remembers the search path and the role, if a handler has begun `tx` on the application's pool.
    pub(crate) async fn save_session(
        &self,
        tx: AnyTransaction,
        options: BeginOptions,
    ) -> Result<AnyTransaction, StoreError> {
        match self.application_keeper(options) {
            Some(keeper) => guard::set(tx, keeper.save).await,
            None => Ok(tx),
        }
    }

    /// Lets `statements` restore what [`save_session`](Self::save_session) has remembered.
    pub(crate) fn restoring_session(
        &self,
        statements: LastStatements,
        options: BeginOptions,
    ) -> LastStatements {
        match self.application_keeper(options) {
            Some(keeper) => statements.after(keeper.restore_at_commit),
            None => statements,
        }
    }

    /// Runs `begin`, which begins a transaction. SQLite has only one write lock, so there the writers of this process
    /// first queue in the order of their arrival. Their wait is limited by the time-out for getting a connection.
    pub(crate) async fn with_writer_lock<T: Send + 'static, F>(
        &self,
        begin: impl Fn() -> F + Send + 'static,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        if !self.dialect().has_single_writer() {
            return begin().await;
        }
        // The wait runs in a separate task. Otherwise a caller that stops polling would keep the lock, and block the
        // relay's writes.
        let waiting = spawn(queue_and_begin(Arc::clone(&self.connections), begin));
        waiting.await.unwrap_or_else(|_| {
            let message = "the tokio runtime has ended, or the database driver panicked";
            Err(refused(StoreErrorKind::Unavailable, guard::BEGIN, message))
        })
    }

    /// Returns the statement that sets the guard of a transaction on the handlers' pool.
    pub(crate) fn handling_guard(&self) -> &'static str {
        let owner = if self.connections.shared() {
            ConnectionOwner::Application
        } else {
            ConnectionOwner::Outbox
        };
        self.dialect().guard(owner)
    }

    /// Returns the statement that removes the idle time-out of a handler's transaction from its connection. Only a
    /// connection of the user's pool to MySQL needs one, because there the time-out would outlast the transaction.
    ///
    /// Outbox's own connections need no reset. The next transaction replaces the time-out. If the server closes an idle
    /// connection before that, the pool opens another one.
    pub(crate) fn handling_reset(&self) -> Option<&'static str> {
        self.dialect()
            .reset_settings()
            .filter(|_| self.connections.shared())
    }

    /// Rolls a guarded transaction back, even if the caller is cancelled.
    pub(crate) async fn roll_back(
        &self,
        tx: AnyTransaction,
    ) -> Result<rollback::StateAtRollback, StoreError> {
        self.roll_back_with(rollback::end(tx, self.handling_reset()))
            .await
    }

    /// Runs `rollback` to completion, even if the caller is cancelled.
    pub(crate) async fn roll_back_with<T: Send + 'static>(
        &self,
        rollback: impl Future<Output = Result<T, DbErr>> + Send + 'static,
    ) -> Result<T, StoreError> {
        const ROLLBACK: &str = "roll a transaction back";
        let state = self.uncancelled(ROLLBACK, rollback).await?;
        Failpoint::after(|| format!("{ROLLBACK}: ROLLBACK")).passed();
        Ok(state)
    }
}

/// Waits for this process's lock for writes to SQLite, and runs `begin`. Tries again while the database is busy.
async fn queue_and_begin<T, F>(pools: Arc<Pools>, begin: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    /// After this time, a writer lets the next one in the queue go ahead, while its own `begin` continues. This
    /// prevents a deadlock: `begin` may be waiting for a connection that a writer further back in the queue holds.
    const LONGEST_HOLD: Duration = Duration::from_secs(1);
    const RETRY_PAUSE: Duration = Duration::from_millis(5);
    /// This cap keeps the deadline from overflowing.
    const LONGEST_WAIT: Duration = Duration::from_hours(24);

    let deadline = Instant::now() + pools.acquire_timeout().min(LONGEST_WAIT);
    loop {
        let lock = timeout_at(deadline, pools.writer()).await;
        let mut beginning = pin!(begin());
        let while_locked = timeout(LONGEST_HOLD, &mut beginning).await;
        drop(lock);
        let begun = match while_locked {
            Ok(begun) => begun,
            Err(_) => beginning.await,
        };
        match begun {
            Err(error) if error.kind() == StoreErrorKind::Busy && Instant::now() < deadline => {
                sleep(RETRY_PAUSE).await
            }
            begun => return begun,
        }
    }
}
