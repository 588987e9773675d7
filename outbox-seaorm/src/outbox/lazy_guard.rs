//! Gives a transaction of `bus.begin()` its [guard](crate::db::guard) only when the transaction needs one.
//!
//! The guard is a savepoint, by which the commit detects that the transaction has ended early. It costs two round trips.
//! A transaction *lends its handle* when it gives SeaORM's `&DatabaseTransaction` to the application.
//!
//! | the guard is set | because |
//! |---|---|
//! | before a nested transaction, or a statement that is not [plain](is_plain) | it can end the transaction without an error |
//! | at the beginning, on SQLite | a savepoint outside a transaction would begin a new one |
//!
//! A transaction that lends its handle before it has a guard never gets one. The application may already have begun a
//! nested transaction on the handle, and a savepoint that is set later could not detect that this one is still open.
//! The commit then runs [other checks](crate::db::unguarded). They detect the same faults as the guard, with one
//! exception: the application has sent `ROLLBACK` and then `BEGIN` through the handle.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use outbox_core::{
    error::StoreError,
    store::{BeginOptions, Coverage, PoolKind, Store},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use tokio::sync::OnceCell;

use crate::{
    SeaOrm,
    db::{
        driver::{AnyTransaction, SqlLibrary},
        echo,
        error::failed,
        guard,
        last_statements::LastStatements,
        pools::{HangWatch, SessionFilter},
        unguarded::{self, TransactionHistory, is_plain},
    },
};

#[derive(Debug)]
pub(super) struct LazyGuard {
    store: SeaOrm,
    tx: DatabaseTransaction,
    /// The state of the guard savepoint. The cell is empty until a statement needs the guard. Concurrent statements
    /// wait for the cell while the first one sets the guard.
    guard: OnceCell<GuardState>,
    /// Whether the guard was needed: the application has begun a nested transaction, or has sent a statement that is
    /// not [plain](is_plain).
    was_needed: AtomicBool,
    /// Whether the application has received `tx`, on which it can run statements that outbox does not see.
    is_lent: AtomicBool,
    /// The watch for a driver that hangs after a statement of a nested transaction was cancelled. It is set with the guard.
    hang_watch: OnceLock<HangWatch>,
}

/// The outcome of setting the guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GuardState {
    Set,
    /// The application received SeaORM's transaction before the savepoint was set. The savepoint, if there is one,
    /// cannot detect what the application did before it, so the commit does not rely on it.
    TooLate,
}

impl LazyGuard {
    /// Begins the transaction for [`new`](Self::new).
    pub(super) async fn begin(
        store: &SeaOrm,
        options: BeginOptions,
    ) -> Result<AnyTransaction, StoreError> {
        store.check_connection(guard::BEGIN)?;
        store
            .check_libraries(store.connections.user(), guard::BEGIN)
            .await?;
        let tx = if store.dialect().savepoint_begins_transaction() {
            store.begin(PoolKind::User).await?
        } else {
            let isolation = store.isolation_level(options.isolation);
            guard::begin(
                Arc::clone(&store.connections),
                SqlLibrary::SeaOrm,
                isolation,
                None,
            )
            .await?
        };
        store.save_session(tx, options).await
    }

    pub(super) fn new(store: &SeaOrm, tx: AnyTransaction) -> Result<Self, StoreError> {
        let guards_at_once = store.dialect().savepoint_begins_transaction();
        Ok(Self {
            store: store.clone(),
            tx: tx
                .into_sea_orm()
                .map_err(|error| failed(guard::BEGIN, &error))?,
            guard: OnceCell::new_with(guards_at_once.then_some(GuardState::Set)),
            was_needed: AtomicBool::new(false),
            is_lent: AtomicBool::new(false),
            hang_watch: OnceLock::new(),
        })
    }

    pub(super) const fn store(&self) -> &SeaOrm {
        &self.store
    }

    /// Returns SeaORM's transaction without setting the guard. Use it only for [plain](is_plain) statements. The caller
    /// must record a failure of such a statement, so that the commit checks whether the transaction is still open.
    pub(super) const fn plain(&self) -> &DatabaseTransaction {
        &self.tx
    }

    /// Returns SeaORM's transaction for running `sql`, and first sets the guard if `sql` is not [plain](is_plain). The
    /// caller must record a failure of `sql`, so that the commit checks whether the transaction is still open.
    pub(super) async fn for_statement(&self, sql: &str) -> Result<&DatabaseTransaction, DbErr> {
        if is_plain(sql) {
            return Ok(&self.tx);
        }
        self.guarded().await
    }

    /// Sets the guard, and returns SeaORM's transaction, on which any statement or nested transaction may then run.
    pub(super) async fn guarded(&self) -> Result<&DatabaseTransaction, DbErr> {
        self.was_needed.store(true, SeqCst);
        let set = || async {
            if echo::can_hang(&self.tx) {
                let pools = &self.store.connections;
                let session =
                    SessionFilter::of_transaction(&pools.monitor, &self.tx, &mut String::new())
                        .await?;
                if let Some(watch) = pools.hang_watch(session) {
                    self.hang_watch.get_or_init(|| watch);
                }
            }
            if !self.is_lent.load(SeqCst) {
                self.tx.execute_unprepared(guard::SAVEPOINT).await?;
            }
            // `is_lent` is read again. During the `await`, a concurrent future can have called `lend`, and have run a
            // statement before the savepoint.
            let state = if self.is_lent.load(SeqCst) {
                GuardState::TooLate
            } else {
                GuardState::Set
            };
            Ok::<_, DbErr>(state)
        };
        self.guard.get_or_try_init(set).await?;
        Ok(&self.tx)
    }

    /// Returns SeaORM's transaction for code whose statements outbox cannot see.
    pub(super) fn lend(&self) -> &DatabaseTransaction {
        self.is_lent.store(true, SeqCst);
        &self.tx
    }

    /// Returns whether outbox knows exactly which events the transaction has. It does not after [`lend`](Self::lend),
    /// because unseen statements can write further events. Nor does it after the guard was needed, because a rollback
    /// to a savepoint can remove events.
    pub(super) fn coverage(&self) -> Coverage {
        if self.is_lent.load(SeqCst) || self.was_needed.load(SeqCst) {
            Coverage::Partial
        } else {
            Coverage::Complete
        }
    }

    /// Returns the history of a transaction without a guard. Returns `None` if the transaction has a guard.
    ///
    /// `seen` describes the statements that have passed through outbox.
    fn unguarded_history(&self, seen: TransactionHistory) -> Option<TransactionHistory> {
        if self.guard.get() == Some(&GuardState::Set) {
            None
        } else if self.is_lent.load(SeqCst) {
            Some(TransactionHistory::Lent)
        } else {
            Some(seen)
        }
    }

    fn into_parts(self) -> (SeaOrm, AnyTransaction) {
        let mut tx = AnyTransaction::from(self.tx);
        tx.hang_watch = self.hang_watch.into_inner();
        (self.store, tx)
    }

    /// Runs the statements of `renumbering`, and commits.
    pub(super) async fn commit(
        self,
        seen: TransactionHistory,
        renumbering: LastStatements,
    ) -> Result<(), StoreError> {
        let history = self.unguarded_history(seen);
        let (store, tx) = self.into_parts();
        let Some(history) = history else {
            return store.commit_guarded(tx, renumbering).await;
        };
        let commit = unguarded::commit(&store.connections, tx, history, renumbering);
        store.committed(commit).await
    }

    pub(super) async fn rollback(self, seen: TransactionHistory) -> Result<(), StoreError> {
        let history = self.unguarded_history(seen);
        let (store, tx) = self.into_parts();
        let Some(history) = history else {
            return store.rollback(tx).await;
        };
        store
            .roll_back_with(unguarded::roll_back(tx, history))
            .await
    }
}
