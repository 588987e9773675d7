//! Begins and rolls back the transactions of handlers and of `bus.begin()`.

use std::{pin::pin, sync::Arc, time::Duration};

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
};
use sea_orm::{DatabaseTransaction, DbBackend, DbErr, IsolationLevel};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Db,
    error::{overdue, refused},
    guard, rollback,
};

/// A transaction that no handler has got yet. If it is dropped, its idle limit does not stay on the connection.
pub(crate) struct ResetOnDrop<'a> {
    db: &'a Db,
    tx: Option<DatabaseTransaction>,
}

impl<'a> ResetOnDrop<'a> {
    pub(crate) const fn new(db: &'a Db, tx: DatabaseTransaction) -> Self {
        Self { db, tx: Some(tx) }
    }

    pub(crate) fn get(&self) -> Result<&DatabaseTransaction, StoreError> {
        self.tx.as_ref().ok_or_else(ended)
    }

    pub(crate) fn into_inner(mut self) -> Result<DatabaseTransaction, StoreError> {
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
        if let Some(reset) = self.db.handling_reset()
            && let Some(tx) = self.tx.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(rollback::end(tx, Some(reset)));
        }
    }
}

impl Db {
    /// Begins a transaction on the handlers' connections, whose guard is still to be set.
    pub(crate) async fn begin_handling(
        &self,
        isolation: Option<IsolationLevel>,
    ) -> Result<guard::Begun, StoreError> {
        let connections = &self.connections;
        let pools = Arc::clone(connections);
        let begin = move || guard::begin_unguarded(Arc::clone(&pools), isolation);
        let begun = async {
            if connections.handlers_must_queue() {
                self.in_turn(begin).await
            } else {
                begin().await
            }
        };
        let begun = connections
            .bounded(connections.acquire_timeout(), begun)
            .await;
        begun.unwrap_or_else(|| Err(overdue(guard::BEGIN)))
    }

    /// Runs `begin`. On SQLite, the writers of this process begin in the order of their arrival, and wait for the write
    /// lock for as long as for a connection.
    pub(crate) async fn in_turn<T: Send + 'static, F>(
        &self,
        begin: impl Fn() -> F + Send + 'static,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>> + Send,
    {
        /// A turn ends after this time. A writer that waits for a connection must not block the connection's owner.
        const TURN: Duration = Duration::from_secs(1);
        const PAUSE: Duration = Duration::from_millis(5);
        if self.dialect().backend() != DbBackend::Sqlite {
            return begin().await;
        }
        let connections = Arc::clone(&self.connections);
        // In a separate task. Otherwise a caller that stops polling would block the relay's writes.
        let waiting = tokio::spawn(async move {
            let deadline =
                Instant::now() + connections.acquire_timeout().min(Duration::from_hours(24));
            loop {
                let turn = timeout_at(deadline, connections.writer()).await;
                let mut beginning = pin!(begin());
                let in_time = timeout(TURN, &mut beginning).await;
                drop(turn);
                let begun = match in_time {
                    Ok(begun) => begun,
                    Err(_) => beginning.await,
                };
                match begun {
                    Err(error)
                        if error.kind() == StoreErrorKind::Busy && Instant::now() < deadline =>
                    {
                        sleep(PAUSE).await
                    }
                    begun => return begun,
                }
            }
        });
        waiting.await.unwrap_or_else(|_| {
            let message = "the tokio runtime has ended, or the database driver panicked";
            Err(refused(StoreErrorKind::Unavailable, guard::BEGIN, message))
        })
    }

    /// The statement that guards a transaction on the handlers' connections.
    pub(crate) fn handling_guard(&self) -> &'static str {
        self.dialect().guard(!self.connections.shared())
    }

    /// The statement that removes a handler's idle limit from a connection of the application.
    ///
    /// On our own connections, the next transaction replaces the limit. If it ends an idle connection, the pool opens another one.
    pub(crate) fn handling_reset(&self) -> Option<&'static str> {
        self.dialect()
            .reset_settings()
            .filter(|_| self.connections.shared())
    }

    /// Rolls a guarded transaction back, even if the caller is cancelled.
    pub(crate) async fn roll_back(
        &self,
        tx: DatabaseTransaction,
    ) -> Result<rollback::State, StoreError> {
        self.roll_back_with(rollback::end(tx, self.handling_reset()))
            .await
    }

    /// Runs `rollback` to its end, even if the caller is cancelled.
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
