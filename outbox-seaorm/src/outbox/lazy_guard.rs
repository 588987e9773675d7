//! Gives a transaction of `bus.begin()` its [guard](crate::db::guard) only when the transaction needs one.
//!
//! The guard is a savepoint, by which the commit detects that the transaction has ended early. It costs two round trips.
//! A transaction *lends its handle* when it gives SeaORM's `&DatabaseTransaction` to the application.
//!
//! | the guard is set | because |
//! |---|---|
//! | before a nested transaction, or a statement that is not [plain](is_plain) | it can end the transaction without an error |
//! | at the beginning, once any transaction of the store has lent its handle | outbox cannot see the statements on it |
//! | at the beginning, on SQLite | a savepoint outside a transaction would begin a new one |
//!
//! A transaction that lends its handle before it has a guard never gets one, because a nested transaction could lie
//! below the savepoint. Its commit finds all that the guard finds, except a `ROLLBACK` that was followed by a `BEGIN`.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use outbox_core::{
    error::StoreError,
    store::{Coverage, PoolKind, Store},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use tokio::sync::OnceCell;

use crate::{
    SeaOrm,
    db::{
        guard,
        unguarded::{self, TransactionHistory, is_plain},
    },
};

#[derive(Debug)]
pub(super) struct LazyGuard {
    store: SeaOrm,
    tx: DatabaseTransaction,
    /// The cell is empty until the guard is needed. Concurrent statements wait here while the first one sets the guard.
    guard: OnceCell<GuardState>,
    /// Whether the application has begun a nested transaction, or has sent a statement that is not plain.
    was_needed: AtomicBool,
    /// Whether the application has received SeaORM's handle.
    is_lent: AtomicBool,
}

/// The outcome of setting the guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GuardState {
    Set,
    /// The handle was lent first, so the transaction has no guard that its commit could trust.
    TooLate,
}

impl LazyGuard {
    pub(super) async fn begin(store: &SeaOrm) -> Result<Self, StoreError> {
        let guards_at_once = store.inner.has_lent_handle.load(SeqCst)
            || store.dialect().savepoint_begins_transaction();
        let tx = if guards_at_once {
            store.begin(PoolKind::User).await?
        } else {
            store.check_connection(guard::BEGIN)?;
            guard::begin(store.connections.user().clone(), None).await?
        };
        Ok(Self {
            store: store.clone(),
            tx,
            guard: OnceCell::new_with(guards_at_once.then_some(GuardState::Set)),
            was_needed: AtomicBool::new(false),
            is_lent: AtomicBool::new(false),
        })
    }

    pub(super) const fn store(&self) -> &SeaOrm {
        &self.store
    }

    /// Returns the handle for plain statements, which need no guard. The caller must record whether such a statement fails.
    pub(super) const fn plain(&self) -> &DatabaseTransaction {
        &self.tx
    }

    /// Returns the handle for `sql`, and first sets the guard if `sql` is not plain. The caller must record whether
    /// `sql` fails.
    pub(super) async fn for_statement(&self, sql: &str) -> Result<&DatabaseTransaction, DbErr> {
        if is_plain(sql) {
            return Ok(&self.tx);
        }
        self.guarded().await
    }

    /// Sets the guard, and returns the handle for any statement or nested transaction.
    pub(super) async fn guarded(&self) -> Result<&DatabaseTransaction, DbErr> {
        self.was_needed.store(true, SeqCst);
        let set = || async {
            if !self.is_lent.load(SeqCst) {
                self.tx.execute_unprepared(guard::SAVEPOINT).await?;
            }
            // A concurrent future can have borrowed the handle meanwhile, and have used it before the savepoint.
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

    /// Returns the handle for code whose statements outbox cannot see. The store's later transactions get their guard
    /// at once.
    pub(super) fn lend(&self) -> &DatabaseTransaction {
        self.is_lent.store(true, SeqCst);
        self.store.inner.has_lent_handle.store(true, SeqCst);
        &self.tx
    }

    /// Returns whether outbox knows exactly which events the transaction has. Code with a lent handle can write further
    /// events, and a savepoint can roll events back.
    pub(super) fn coverage(&self) -> Coverage {
        if self.is_lent.load(SeqCst) || self.was_needed.load(SeqCst) {
            Coverage::Partial
        } else {
            Coverage::Complete
        }
    }

    /// Returns what is known about a transaction without a guard. `None` if the transaction has a guard.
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

    pub(super) async fn commit(self, seen: TransactionHistory) -> Result<(), StoreError> {
        let Some(history) = self.unguarded_history(seen) else {
            return self.store.commit(self.tx).await;
        };
        let commit = unguarded::commit(&self.store.connections, self.tx, history);
        self.store.committed(commit).await
    }

    pub(super) async fn rollback(self, seen: TransactionHistory) -> Result<(), StoreError> {
        let Some(history) = self.unguarded_history(seen) else {
            return self.store.rollback(self.tx).await;
        };
        self.store
            .roll_back_with(unguarded::roll_back(self.tx, history))
            .await
    }
}
