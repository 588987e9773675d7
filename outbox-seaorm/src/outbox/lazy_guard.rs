//! A transaction of `bus.begin()` that gets its [guard](crate::db::guard) only when it needs one.
//!
//! | the guard is set | because |
//! |---|---|
//! | before a nested transaction, or a statement that is not [plain](is_plain) | it can end the transaction without an error |
//! | at the beginning, once any transaction of the store has lent SeaORM's handle | outbox cannot see the statements on that handle |
//! | at the beginning, on SQLite | a savepoint outside a transaction would begin a new one |
//!
//! A transaction that lends its handle before it has a guard never gets one, because a nested transaction could lie below the
//! savepoint. Its commit finds all that the guard finds, except a `ROLLBACK` that was followed by a `BEGIN`.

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
    /// Empty until the guard is needed. `false` if the handle was lent first.
    is_guarded: OnceCell<bool>,
    was_needed: AtomicBool,
    is_lent: AtomicBool,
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
            is_guarded: OnceCell::new_with(guards_at_once.then_some(true)),
            was_needed: AtomicBool::new(false),
            is_lent: AtomicBool::new(false),
        })
    }

    pub(super) const fn store(&self) -> &SeaOrm {
        &self.store
    }

    /// The handle for plain statements. The caller notes their failures.
    pub(super) const fn plain(&self) -> &DatabaseTransaction {
        &self.tx
    }

    /// The handle for this statement. The caller notes its failure.
    pub(super) async fn for_statement(&self, sql: &str) -> Result<&DatabaseTransaction, DbErr> {
        if is_plain(sql) {
            return Ok(&self.tx);
        }
        self.guarded().await
    }

    /// The handle for any statement, and for nested transactions.
    pub(super) async fn guarded(&self) -> Result<&DatabaseTransaction, DbErr> {
        self.was_needed.store(true, SeqCst);
        let set = || async {
            if !self.is_lent.load(SeqCst) {
                self.tx.execute_unprepared(guard::SAVEPOINT).await?;
            }
            // A concurrent future can have got the handle meanwhile, and can have been first.
            Ok::<_, DbErr>(!self.is_lent.load(SeqCst))
        };
        self.is_guarded.get_or_try_init(set).await?;
        Ok(&self.tx)
    }

    /// The handle for code that reports nothing.
    pub(super) fn lend(&self) -> &DatabaseTransaction {
        self.is_lent.store(true, SeqCst);
        self.store.inner.has_lent_handle.store(true, SeqCst);
        &self.tx
    }

    pub(super) fn coverage(&self) -> Coverage {
        match self.is_lent.load(SeqCst) || self.was_needed.load(SeqCst) {
            true => Coverage::Partial,
            false => Coverage::Complete,
        }
    }

    /// `None` if the transaction has a guard. `seen` is the history of the statements that were seen.
    fn history(&self, seen: TransactionHistory) -> Option<TransactionHistory> {
        if self.is_guarded.get() == Some(&true) {
            None
        } else if self.is_lent.load(SeqCst) {
            Some(TransactionHistory::Lent)
        } else {
            Some(seen)
        }
    }

    pub(super) async fn commit(self, seen: TransactionHistory) -> Result<(), StoreError> {
        let Some(history) = self.history(seen) else {
            return self.store.commit(self.tx).await;
        };
        let commit = unguarded::commit(&self.store.connections, self.tx, history);
        self.store.committed(commit).await
    }

    pub(super) async fn rollback(self, seen: TransactionHistory) -> Result<(), StoreError> {
        let Some(history) = self.history(seen) else {
            return self.store.rollback(self.tx).await;
        };
        self.store
            .roll_back_with(unguarded::roll_back(self.tx, history))
            .await
    }
}
