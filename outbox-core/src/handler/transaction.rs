//! A slot holds the transaction of one call of a handler. The inbox owns the slot, and lends the transaction to the
//! layers and to the handler.

use std::{any::Any, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::sync::OnceCell;

use crate::{
    error::{StoreError, StoreErrorKind},
    store::{AnyTxGuard, Store, TxGuard},
};

type BeginTransaction =
    Box<dyn Fn() -> BoxFuture<'static, Result<Box<dyn AnyTxGuard>, StoreError>> + Send + Sync>;

/// Holds the transaction of one call of a handler. The transaction is either open from the start, or begins in
/// `Context::begin`. The default slot is for a call without an inbox: it is empty, and cannot begin a transaction.
#[derive(Default)]
pub(crate) struct TransactionSlot {
    open: OnceCell<Box<dyn AnyTxGuard>>,
    begin: Option<BeginTransaction>,
}

impl TransactionSlot {
    pub(crate) fn open<S: Store>(tx: TxGuard<S>) -> Arc<Self> {
        Arc::new(Self {
            open: OnceCell::new_with(Some(Box::new(tx))),
            begin: None,
        })
    }

    /// Creates a slot that calls `begin` when the transaction is first needed.
    pub(crate) fn lazy(begin: BeginTransaction) -> Arc<Self> {
        Arc::new(Self {
            open: OnceCell::new(),
            begin: Some(begin),
        })
    }

    /// Fills an empty slot with the transaction of a unit test.
    pub(super) fn lend<T: Send + Sync + 'static>(&self, tx: Arc<T>) {
        let _ = self.open.set(Box::new(TestTransaction(tx)));
    }

    pub(crate) fn get(&self) -> Option<&(dyn Any + Send + Sync)> {
        self.open.get().map(|guard| guard.tx())
    }

    pub(super) async fn get_or_begin<T: 'static>(&self) -> Result<&T, StoreError> {
        let begin = || async {
            match &self.begin {
                Some(begin) => begin().await,
                None => Err(cannot_begin(
                    "there is no inbox: in a unit test, use `with_transaction`; in a consumer, remove `.without_inbox()`",
                )),
            }
        };
        let tx = self.open.get_or_try_init(begin).await?.tx().downcast_ref();
        tx.ok_or_else(|| cannot_begin("the store has another type of transaction"))
    }

    /// Returns the transaction, if one was begun.
    pub(crate) fn into_guard<S: Store>(self) -> Option<TxGuard<S>> {
        let guard: Box<dyn Any> = self.open.into_inner()?;
        guard.downcast().ok().map(|guard| *guard)
    }
}

pub(super) fn cannot_begin(reason: &'static str) -> StoreError {
    let operation = "begin the handler's transaction";
    StoreError::new(StoreErrorKind::Configuration, operation, reason)
}

/// A transaction that a unit test owns. It is neither committed nor rolled back.
struct TestTransaction<T>(Arc<T>);

impl<T: Send + Sync + 'static> AnyTxGuard for TestTransaction<T> {
    fn tx(&self) -> &(dyn Any + Send + Sync) {
        &*self.0
    }
}
