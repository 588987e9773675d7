//! Defines the store's part of publishing: the store opens transactions, and writes events in them.

use std::{
    any::{Any, TypeId},
    error::Error,
    fmt,
    future::Future,
};

use async_trait::async_trait;
use tokio::runtime::Handle;
use uuid::Uuid;

use super::sagas::Tracked;
use super::{
    budget::ConnectionPermit,
    message_key::MessageKey,
    preparation::{Lender, Preparation},
    statement::SqlStatement,
    timers::{Cancellation, TimerRef},
    unit_of_work::UnitOfWork,
};
use crate::{
    error::{StoreError, StoreErrorKind},
    message::row::{OutboxRecord, OutboxRow},
};

/// The target that a bus writes to by default.
pub const DEFAULT_TARGET: &str = "default";

/// A database that events can be written to.
///
/// A store is cheap to clone, and its clones share their connections.
///
/// `SeaOrm` is the only implementation. Name this trait only as a bound: its methods are internal.
#[async_trait]
pub trait Store: Clone + Send + Sync + 'static {
    /// An open transaction, of any library that the store supports.
    type Tx: Send + Sync + 'static;

    /// The connection on which events are written: a borrowed [`Tx`](Self::Tx), or a transaction of the application.
    #[doc(hidden)]
    type Writer<'a>: From<&'a Self::Tx> + Clone + Send + Sync;

    /// Returns `tx` as the type `wanted`, which a handler or a layer borrows. Returns `None` if another library has
    /// begun `tx`.
    #[doc(hidden)]
    fn lend(tx: &Self::Tx, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)> {
        (wanted == TypeId::of::<Self::Tx>()).then_some(tx)
    }

    /// Returns the addresses under which publishers can borrow `tx`. They hold until `tx` is moved.
    #[doc(hidden)]
    fn addresses(_tx: &Self::Tx) -> [usize; 2] {
        [0; 2]
    }

    /// Returns the address of the transaction or connection that `writer` borrows.
    #[doc(hidden)]
    fn address(_writer: &Self::Writer<'_>) -> Option<usize> {
        None
    }

    /// Returns whether `tx` sees the row of `message` in `inbox`. Before its commit, only the row's own transaction does, with its
    /// nested ones.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; roll `tx` back.
    #[doc(hidden)]
    async fn has_inbox_row(
        &self,
        _tx: Self::Writer<'_>,
        _inbox: &str,
        _message: MessageKey,
    ) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Writes `records` to the outbox of `target` inside `tx`, in order and in as few statements
    /// as the database allows. Records with a delay go to the held table.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; nothing of the batch was written, and on PostgreSQL `tx` can only be
    /// rolled back.
    #[doc(hidden)]
    async fn insert(
        &self,
        tx: Self::Writer<'_>,
        target: &str,
        records: &[OutboxRecord],
    ) -> Result<(), StoreError>;

    /// Writes one record without a delay. Returns its row, if the store learns the row's sequence number in the same
    /// round trip. The relay can then publish the row without reading it.
    ///
    /// # Errors
    ///
    /// As [`insert`](Self::insert).
    #[doc(hidden)]
    async fn insert_returning(
        &self,
        tx: Self::Writer<'_>,
        target: &str,
        record: &OutboxRecord,
    ) -> Result<Option<OutboxRow>, StoreError> {
        self.insert(tx, target, std::slice::from_ref(record))
            .await?;
        Ok(None)
    }

    /// Returns the statements that write `record`, which has no name, for each of `targets`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the record does not fit the columns, or if the store has no outbox for a target.
    #[doc(hidden)]
    fn insert_statements(
        &self,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> Result<Vec<SqlStatement>, StoreError>;

    /// Changes the rows of the requests that `records` open or close, inside `tx`. Several records are always requests
    /// with new ids.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; roll `tx` back.
    #[doc(hidden)]
    async fn track_requests(
        &self,
        tx: Self::Writer<'_>,
        records: &[OutboxRecord],
    ) -> Result<Tracked, StoreError>;

    /// Writes a delayed event for each of `targets` inside `tx`, and cancels an earlier delayed event with the same
    /// name.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; roll `tx` back.
    #[doc(hidden)]
    async fn set_timer(
        &self,
        tx: Self::Writer<'_>,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> Result<(), StoreError>;

    /// Deletes a delayed event of this service inside `tx`, for all its targets. Deletes nothing if the relay of any
    /// target has already begun to publish the event. The name of an event of another tenant than `tenant` is an error.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; roll `tx` back.
    #[doc(hidden)]
    async fn cancel_timer(
        &self,
        tx: Self::Writer<'_>,
        timer: &TimerRef,
        tenant: Option<&str>,
    ) -> Result<Cancellation, StoreError>;

    /// Records in the caller's transaction that the message `id` was [`Cancelled`](Cancellation::Cancelled) as a timer, or
    /// that its cancellation is [`Requested`](Cancellation::Requested).
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[doc(hidden)]
    async fn record_cancellation(
        &self,
        writer: Self::Writer<'_>,
        id: Uuid,
        result: Cancellation,
        tenant: Option<&str>,
    ) -> Result<(), StoreError>;

    /// Returns the latest cancellation of the id of `message`, and records in the caller's transaction that the message
    /// follows it. The content of `message` is not used.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; roll the transaction back.
    #[doc(hidden)]
    async fn follow_cancellation(
        &self,
        writer: Self::Writer<'_>,
        message: MessageKey,
    ) -> Result<Option<Uuid>, StoreError>;

    /// Begins a *guarded* transaction on the connections of `pool`. The guard is a savepoint, by which `commit` detects
    /// that the transaction has failed or ended early.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future never leaves a pooled connection inside a transaction.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Unavailable`] if no connection is available.
    #[doc(hidden)]
    async fn begin(&self, pool: PoolKind) -> Result<Self::Tx, StoreError>;

    /// Commits a transaction that [`begin`](Self::begin) opened, after proving that it is still
    /// the same open transaction.
    ///
    /// # Cancel safety
    ///
    /// Once polled, the commit continues even if the future is dropped. After the store's statement time-out, the commit's
    /// outcome is unknown.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::TransactionLost`]: the transaction had already ended or was aborted, so this call has committed nothing.
    /// [`StoreErrorKind::CommitUnknown`]: the connection broke during the commit.
    #[doc(hidden)]
    async fn commit(&self, tx: Self::Tx) -> Result<(), StoreError>;

    /// Rolls `tx` back and waits until its connection is free.
    ///
    /// # Errors
    ///
    /// The connection broke. The database then rolls the transaction back.
    #[doc(hidden)]
    async fn rollback(&self, tx: Self::Tx) -> Result<(), StoreError>;

    /// Checks that the database responds, over a connection outside the handlers' pool. Returns
    /// the [`epoch`](Self::epoch) afterwards.
    ///
    /// # Errors
    ///
    /// The database has not responded within a few seconds.
    #[doc(hidden)]
    async fn ping(&self) -> Result<u64, StoreError>;

    /// Returns a number that changes after each outage of the database. The store detects an outage when it has to replace a
    /// connection that no handler uses.
    ///
    /// The number is zero before the first [`ping`](Self::ping), and in a store without such a connection. This method does not
    /// query the database.
    #[doc(hidden)]
    fn epoch(&self) -> u64 {
        0
    }

    /// Notifies other processes that events were committed, if the store supports notifications. A notification can be lost.
    #[doc(hidden)]
    fn notify(&self) {}

    /// Calls `wake` for each [notification](Self::notify) from another process. The default implementation never calls it.
    #[doc(hidden)]
    async fn listen(&self, wake: impl Fn() + Send + Sync) -> ! {
        let _ = wake;
        std::future::pending().await
    }

    /// Returns the kind of the database error in `error` or in one of its sources, or `None` if no error comes from this store.
    ///
    /// The consumer calls this method after each failed attempt, so the store can also notice that it has to replace connections.
    #[doc(hidden)]
    fn classify(&self, error: &(dyn Error + 'static)) -> Option<StoreErrorKind>;

    /// Returns the targets for which the store has an outbox, without querying the database. The list is empty if the store
    /// cannot list its targets.
    #[doc(hidden)]
    fn targets(&self) -> Vec<String> {
        Vec::new()
    }

    /// Checks that the tables exist in the version that this release of outbox needs, and that the server's settings
    /// are suitable.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Schema`] with what to run, or [`StoreErrorKind::Configuration`] with what to
    /// change.
    #[doc(hidden)]
    async fn check_schema(&self) -> Result<(), StoreError>;
}

/// The pool from which a transaction takes its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PoolKind {
    /// The pool that the user has passed to the store. The application's transactions use it.
    User,
    /// The consumers' own pool. Handlers and the inbox use it.
    Consumer,
}

/// Proof that a shared reference to a value is an open transaction of the store `S`.
///
/// Publishing asks for it, so that an event cannot be written outside a transaction. With SeaORM, the bound
/// `outbox::InTransaction` includes this trait, and also allows queries.
#[diagnostic::on_unimplemented(
    message = "this needs an open transaction of SeaORM, but `{Self}` is not one",
    label = "expected a `DatabaseTransaction`, or the result of `bus.begin()`",
    note = "for a transaction of sqlx, write `&mut *tx`",
    note = "in generic code, use the bound `outbox::InTransaction` instead of `ConnectionTrait`"
)]
pub trait OpenTx<S: Store> {
    /// Returns the transaction in the form in which the bus writes. Fails if the database has ended the transaction.
    #[doc(hidden)]
    fn for_bus(&self) -> Result<BusTx<'_, S>, StoreError>;
}

/// A borrowed transaction that `bus.publish` accepts.
///
/// | transaction | pass it as |
/// |---|---|
/// | that of `bus.begin()`, or of SeaORM | `&tx` |
/// | that of `bus.begin_sqlx()`, of `cx.begin_sqlx()`, or of sqlx 0.9 | `&mut tx` |
/// | a handler's `&DatabaseTransaction` | `tx` |
/// | a handler's `&mut Transaction` of sqlx | `&mut *tx` |
#[diagnostic::on_unimplemented(
    message = "publishing needs an open transaction, but `{Self}` is not one",
    label = "expected `&tx` for a transaction of outbox or SeaORM, or `&mut tx` for one of sqlx",
    note = "begin one: `let tx = bus.begin().await?; bus.publish(&tx, &event).await?; tx.commit().await?;`",
    note = "in a handler, take `tx: &DatabaseTransaction` and pass `tx`, or take `tx: &mut sqlx::Transaction<'_, _>` and pass `&mut *tx`",
    note = "in your own generic code, use the bound `outbox::InTransaction` instead of `ConnectionTrait`",
    note = "in a hook such as `after_save`, which cannot change its bound, call `bus.publish_checked(db, &event)`",
    note = "a connection of sqlx may be outside a transaction, so pass it to `bus.publish_checked(&mut *connection, &event)`",
    note = "with Diesel, tokio-postgres or an older sqlx, run the statements of `bus.statements(&event)` in your transaction"
)]
pub trait PublishTx<'a, S: Store> {
    /// Returns the transaction in the form in which the bus writes.
    #[doc(hidden)]
    fn into_bus_tx(self) -> Result<BusTx<'a, S>, StoreError>;
}

impl<'a, S: Store, T: OpenTx<S> + ?Sized> PublishTx<'a, S> for &'a T {
    fn into_bus_tx(self) -> Result<BusTx<'a, S>, StoreError> {
        self.for_bus()
    }
}

#[doc(hidden)]
#[diagnostic::do_not_recommend]
impl<'a, S: Store> PublishTx<'a, S> for BusTx<'a, S> {
    fn into_bus_tx(self) -> Result<Self, StoreError> {
        Ok(self)
    }
}

/// An open transaction in which the bus writes.
#[derive(Clone)]
pub struct BusTx<'a, S: Store> {
    /// The connection of the transaction.
    pub writer: S::Writer<'a>,
    /// The unit of work, if the transaction comes from `bus.begin()`. Only the commit of such a transaction wakes the relay.
    pub unit: Option<&'a UnitOfWork>,
}

impl<'a, S: Store> BusTx<'a, S> {
    /// Wraps a transaction whose commit the bus does not see.
    pub const fn unwatched(writer: S::Writer<'a>) -> Self {
        Self { writer, unit: None }
    }
    /// Runs statements, and lets the unit of work record whether they fail or are cancelled.
    pub(crate) async fn watch<T>(
        &self,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        match self.unit {
            Some(unit) => unit.watch(work).await,
            None => work.await,
        }
    }
}

impl<S: Store> fmt::Debug for BusTx<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BusTx").finish_non_exhaustive()
    }
}

#[diagnostic::do_not_recommend]
impl<S: Store, T: OpenTx<S> + ?Sized> OpenTx<S> for &T {
    fn for_bus(&self) -> Result<BusTx<'_, S>, StoreError> {
        (**self).for_bus()
    }
}

/// The owner of an open transaction. A dropped guard rolls the transaction back in a separate task, because `drop` cannot
/// await the rollback.
pub(crate) struct TxGuard<S: Store> {
    store: S,
    tx: Option<S::Tx>,
    runtime: Handle,
    /// The permit for this connection from the `ConnectionBudget` of the handlers. The guard keeps the permit until the
    /// transaction has ended, because the rollback can wait for a cancelled statement, and the connection is busy until
    /// then.
    permit: Option<ConnectionPermit>,
}

impl<S: Store> TxGuard<S> {
    /// Takes over a transaction that has just begun.
    pub(crate) fn of(store: &S, tx: S::Tx, permit: Option<ConnectionPermit>) -> Self {
        Self {
            store: store.clone(),
            tx: Some(tx),
            runtime: Handle::current(),
            permit,
        }
    }

    pub(crate) fn get(&self) -> &S::Tx {
        match &self.tx {
            Some(tx) => tx,
            // Only `end`, `rollback` and `drop` take the transaction, and each consumes the guard.
            None => unreachable!("a transaction guard was used after it had been consumed"),
        }
    }

    /// Runs `preparations` in the transaction.
    pub(crate) async fn prepare(&self, preparations: &[Preparation]) -> Result<(), StoreError> {
        for preparation in preparations {
            preparation.run(self).await.map_err(|error| {
                let kind = self
                    .store
                    .classify(error.as_ref())
                    .unwrap_or(StoreErrorKind::Configuration);
                StoreError::new(kind, "prepare a transaction", error)
            })?;
        }
        Ok(())
    }

    pub(crate) fn into_inner(mut self) -> Option<S::Tx> {
        self.tx.take()
    }

    /// Passes the transaction to `end`, which commits it or rolls it back.
    pub(crate) async fn end<T: Default, F>(mut self, end: impl FnOnce(S::Tx) -> F) -> F::Output
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        match self.tx.take() {
            Some(tx) => end(tx).await,
            None => Ok(T::default()),
        }
    }

    /// Rolls the transaction back.
    ///
    /// # Cancel safety
    ///
    /// The rollback continues even if the future is dropped.
    pub(crate) async fn rollback(mut self) -> Result<(), StoreError> {
        let Some(tx) = self.tx.take() else {
            return Ok(());
        };
        let store = self.store.clone();
        let rollback = self.runtime.spawn(async move { store.rollback(tx).await });
        match rollback.await {
            Ok(result) => result,
            Err(error) => Err(StoreError::new(
                StoreErrorKind::Other,
                "roll back",
                format!("the rollback task ended early: {error}"),
            )),
        }
    }
}

/// A [`TxGuard`] with its store's type erased, so that the types which carry the guard need no type parameter.
pub(crate) trait AnyTxGuard: Lender + Any + Send {}

impl<T: Lender + Any + Send> AnyTxGuard for T {}

impl<S: Store> Lender for TxGuard<S> {
    fn lend(&self, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)> {
        S::lend(self.get(), wanted)
    }
}

impl<S: Store> Drop for TxGuard<S> {
    fn drop(&mut self) {
        if let Some(tx) = self.tx.take() {
            let store = self.store.clone();
            let permit = self.permit.take();
            self.runtime.spawn(async move {
                let _permit = permit;
                if let Err(error) = store.rollback(tx).await {
                    tracing::debug!(
                        %error,
                        "a dropped transaction could not be rolled back; the database rolls it back when the connection closes"
                    );
                }
            });
        }
    }
}

impl<S: Store> fmt::Debug for TxGuard<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TxGuard")
            .field("open", &self.tx.is_some())
            .finish_non_exhaustive()
    }
}
