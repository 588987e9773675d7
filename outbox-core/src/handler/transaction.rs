//! A cell holds the transaction of one call of a handler. The inbox owns the cell, and lends the transaction to the
//! layers and to the handler.

use std::{
    any::{Any, TypeId, type_name},
    sync::{Arc, OnceLock},
};

use futures_util::future::BoxFuture;
use tokio::sync::OnceCell;

use super::{HandlerError, OfferedRow};
use crate::{
    error::{BoxError, StoreError, StoreErrorKind},
    store::{AnyTxGuard, Lender, Store, TxGuard},
};

/// Begins a transaction that can be borrowed as the given type.
type BeginTransaction = Box<
    dyn Fn(TypeId) -> BoxFuture<'static, Result<Box<dyn AnyTxGuard>, StoreError>> + Send + Sync,
>;

/// Holds the transaction of one call of a handler. The transaction is either open from the start, or begins in
/// `Context::begin`. The default cell is for a call without an inbox: it is empty, and cannot begin a transaction.
#[derive(Default)]
pub(crate) struct TransactionCell {
    open: OnceCell<Box<dyn AnyTxGuard>>,
    begin: Option<BeginTransaction>,
    /// The inbox row of a handler that has its own transaction. The cell then stays empty.
    offered_row: Option<Arc<OfferedRow>>,
    /// The name of a type that a layer has asked for, although another library has begun the transaction.
    missed: OnceLock<&'static str>,
}

impl TransactionCell {
    pub(crate) fn open<S: Store>(tx: TxGuard<S>) -> Arc<Self> {
        Arc::new(Self {
            open: OnceCell::new_with(Some(Box::new(tx))),
            ..Self::default()
        })
    }

    /// Creates a cell that calls `begin` when the transaction is first needed.
    pub(crate) fn lazy(begin: BeginTransaction) -> Arc<Self> {
        Arc::new(Self {
            begin: Some(begin),
            ..Self::default()
        })
    }

    /// Creates the cell of a handler that inserts `row` in its own transaction.
    pub(crate) fn offering(row: &Arc<OfferedRow>) -> Arc<Self> {
        Arc::new(Self {
            offered_row: Some(Arc::clone(row)),
            ..Self::default()
        })
    }

    pub(super) fn offered_row(&self) -> Option<Arc<OfferedRow>> {
        self.offered_row.clone()
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.initialized()
    }

    /// Fills an empty cell with the transaction of a unit test.
    pub(super) fn lend<T: Send + Sync + 'static>(&self, tx: Arc<T>) {
        let _ = self.open.set(Box::new(TestTransaction(tx)));
    }

    /// Returns the transaction, if it is open and can be borrowed as a `T`.
    pub(crate) fn get<T: 'static>(&self) -> Option<&T> {
        self.open.get()?.lend(TypeId::of::<T>())?.downcast_ref()
    }

    /// Returns the transaction, if it is open.
    pub(crate) fn lender(&self) -> Option<&dyn Lender> {
        Some(self.open.get()?.as_ref())
    }

    /// Works like [`get`](Self::get), and notes if the open transaction is of another library.
    pub(crate) fn get_for_layer<T: 'static>(&self) -> Option<&T> {
        let tx = self.get();
        if tx.is_none() && self.open.initialized() {
            self.missed.get_or_init(type_name::<T>);
        }
        tx
    }

    /// Fails if a layer has not got the open transaction. Such a layer has skipped its statements, and the handler may
    /// depend on them, for example on the tenant for row-level security.
    pub(crate) fn check_layers(&self) -> Result<(), HandlerError> {
        match self.missed.get() {
            None => Ok(()),
            Some(wanted) => Err(HandlerError::retry(format!(
                "a layer asks for the transaction as a `{wanted}`, and the handler has one of another type: in the \
                 layer, write `delivery.tx::<AnyTransaction>()`"
            ))),
        }
    }

    pub(super) async fn get_or_begin<T: 'static>(&self) -> Result<&T, StoreError> {
        let begin = || async {
            match &self.begin {
                Some(begin) => begin(TypeId::of::<T>()).await,
                None if self.offered_row.is_some() => Err(cannot_begin(
                    "the handler takes `InboxRow`, and so has its own transaction: run all statements in that one",
                )),
                None => Err(cannot_begin(
                    "there is no inbox: in a unit test, use `with_transaction` or `with_sqlx_transaction`; in a consumer, \
                     remove `.without_inbox()`",
                )),
            }
        };
        self.open.get_or_try_init(begin).await?;
        self.get().ok_or_else(|| {
            cannot_begin(
                "the handler already has a transaction of another library: use `cx.begin` with SeaORM, and \
                 `cx.begin_sqlx` with sqlx. A handler with a saga takes sqlx's transaction as an argument. In a layer, and with \
                 `tx: &AnyTransaction`, write `begin_as::<AnyTransaction>()`",
            )
        })
    }

    /// Returns the transaction, if one was begun.
    pub(crate) fn into_guard<S: Store>(self) -> Option<TxGuard<S>> {
        let guard: Box<dyn Any> = self.open.into_inner()?;
        guard.downcast().ok().map(|guard| *guard)
    }
}

pub(crate) fn cannot_begin(reason: impl Into<BoxError>) -> StoreError {
    let operation = "begin the handler's transaction";
    StoreError::new(StoreErrorKind::Configuration, operation, reason)
}

/// A transaction that a unit test owns. It is neither committed nor rolled back.
struct TestTransaction<T>(Arc<T>);

impl<T: Send + Sync + 'static> Lender for TestTransaction<T> {
    fn lend(&self, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)> {
        (wanted == TypeId::of::<T>()).then_some(&*self.0)
    }
}
