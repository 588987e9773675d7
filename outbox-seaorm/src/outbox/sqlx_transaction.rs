//! Defines the transaction that `bus.begin_sqlx()` returns, and lets the bus write in each transaction of sqlx.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use outbox_core::{
    SqlxGuard,
    error::{StoreError, StoreErrorKind},
    store::{BeginOptions, BusTx, Coverage, PublishTx, Store, UnitOfWork},
};
use sqlx::Transaction;
use sqlx_core::transaction::TransactionManager;
use tokio::runtime::Handle;

use super::{
    transaction::{spawn_rollback, still_open},
    writer::{TransactionState, Writer},
};
use crate::{
    SeaOrm,
    db::{
        dialect::backend_of_driver,
        driver::{AnyTransaction, SqlLibrary, SqlxDatabase},
        error::{NESTED_BEGIN, failed, refused},
        guard::BEGIN,
        keyed_events::KeyedEvents,
        last_statements::LastStatements,
        pools::HangWatch,
    },
};

/// An open transaction, from `bus.begin_sqlx()`. It dereferences to sqlx's `Transaction`.
///
/// Pass `&mut tx` to `publish` and to your functions, and `&mut **tx` to a query:
///
/// ```no_run
/// # use outbox_core::IntegrationEvent;
/// # async fn example(bus: outbox_seaorm::Bus, order_placed: impl IntegrationEvent) -> sqlx::Result<()> {
/// # #[cfg(feature = "postgres")] {
/// let mut tx = bus.begin_sqlx::<sqlx::Postgres>().await?;
/// sqlx::query("INSERT INTO orders (id) VALUES (7)").execute(&mut **tx).await?;
/// bus.publish(&mut tx, &order_placed).await?;
/// tx.commit().await?;
/// # }
/// # Ok(()) }
/// ```
///
/// Dropping it rolls back.
///
/// sqlx's own `commit()` reports success without committing if the program has ignored an error on PostgreSQL, or a
/// deadlock on MySQL. [`commit`](Self::commit) returns an error then. For that check, the transaction sets and releases
/// a savepoint. On MySQL and MariaDB, that takes two round trips.
///
/// On MySQL and MariaDB, never ignore a deadlock. The database has rolled everything back, and commits each of your
/// later statements separately. The same holds on each database after the `begin` of a nested transaction was cancelled
/// or has failed. `publish` and `commit` fail in both cases.
pub struct SqlxTransaction<D: SqlxDatabase> {
    /// The open transaction. It is `None` only after `commit` or `rollback` has consumed this value.
    open: Option<Transaction<'static, D>>,
    hang_watch: Option<HangWatch>,
    store: SeaOrm,
    unit: UnitOfWork,
    keyed_events: Arc<KeyedEvents>,
    /// The Tokio runtime for the rollback after a drop. The drop can happen on a thread outside any runtime.
    runtime: Handle,
}

impl<D: SqlxDatabase> SqlxTransaction<D> {
    pub(crate) async fn start(bus: &outbox_core::Bus<SeaOrm>) -> Result<Self, StoreError> {
        let store = bus.store();
        let begin = |options: BeginOptions| async move {
            store.check_connection(BEGIN)?;
            let backend = store.dialect().backend();
            if backend != backend_of_driver::<D>() {
                let message = format!(
                    "the database of the bus is {backend:?}: write `begin_sqlx::<{backend:?}>()`"
                );
                return Err(refused(StoreErrorKind::Configuration, BEGIN, message));
            }
            store
                .check_libraries(store.connections.user(), BEGIN)
                .await?;
            let tx = store
                .begin_for_application(SqlLibrary::Sqlx, options.isolation)
                .await?;
            store.save_session(tx, options).await
        };
        let (mut tx, unit) = bus.begin(begin).await?;
        let hang_watch = tx.hang_watch.take();
        let open = tx.into_sqlx().map_err(|error| failed(BEGIN, &error))?;
        Ok(Self {
            open: Some(open),
            hang_watch,
            store: store.clone(),
            unit,
            keyed_events: Arc::default(),
            runtime: Handle::current(),
        })
    }

    /// Commits, and notifies the relay.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. After [`CommitUnknown`](StoreErrorKind::CommitUnknown) the work may have been committed. After
    /// every other error, this call has committed nothing.
    ///
    /// # Cancel safety
    ///
    /// A commit that has begun continues even if the future is dropped. After the store's statement time-out, its
    /// outcome is unknown.
    pub async fn commit(mut self) -> Result<(), StoreError> {
        if let Err(refusal) = self.unit.check_commit() {
            let _ = self.rollback().await;
            return Err(refusal);
        }
        let Some(tx) = self.take() else {
            return Ok(());
        };
        let renumbering = LastStatements::renumbering(&self.keyed_events);
        let renumbering = self
            .store
            .restoring_session(renumbering, self.unit.options());
        // outbox has not seen the application's statements, which can have rolled back to a savepoint.
        let commit = Box::pin(self.store.commit_guarded(tx, renumbering));
        self.unit
            .commit(Coverage::Partial, commit, || self.store.notify())
            .await
    }

    /// Rolls back, and waits until the rollback is complete.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the connection broke. The database then rolls back on its own.
    pub async fn rollback(mut self) -> Result<(), StoreError> {
        match self.take() {
            Some(tx) => self.store.rollback(tx).await,
            None => Ok(()),
        }
    }

    fn take(&mut self) -> Option<AnyTransaction> {
        let mut tx = AnyTransaction::of_sqlx(self.open.take()?);
        tx.hang_watch = self.hang_watch.take();
        Some(tx)
    }
}

impl<D: SqlxDatabase> Drop for SqlxTransaction<D> {
    fn drop(&mut self) {
        if let Some(tx) = self.take() {
            let store = self.store.clone();
            spawn_rollback(&self.runtime, async move { store.rollback(tx).await });
        }
    }
}

impl<D: SqlxDatabase> Deref for SqlxTransaction<D> {
    type Target = Transaction<'static, D>;

    fn deref(&self) -> &Self::Target {
        still_open(self.open.as_ref())
    }
}

impl<D: SqlxDatabase> DerefMut for SqlxTransaction<D> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        // Each statement of the application begins here.
        self.keyed_events.note_statement();
        self.keyed_events.lend(self.store.connections.user());
        still_open(self.open.as_mut())
    }
}

impl<D: SqlxDatabase> fmt::Debug for SqlxTransaction<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlxTransaction").finish_non_exhaustive()
    }
}

impl<'a, D: SqlxDatabase> PublishTx<'a, SeaOrm> for &'a mut SqlxTransaction<D> {
    fn into_bus_tx(self) -> Result<BusTx<'a, SeaOrm>, StoreError> {
        let BusTx { writer, .. } = still_open(self.open.as_mut()).into_bus_tx()?;
        Ok(BusTx {
            writer: writer.recording(&self.keyed_events),
            unit: Some(&self.unit),
        })
    }
}

impl<'a, D: SqlxDatabase> PublishTx<'a, SeaOrm> for &'a mut SqlxGuard<'_, D> {
    fn into_bus_tx(self) -> Result<BusTx<'a, SeaOrm>, StoreError> {
        (&mut **self).into_bus_tx()
    }
}

impl<'a, D: SqlxDatabase> PublishTx<'a, SeaOrm> for &'a mut Transaction<'_, D> {
    fn into_bus_tx(self) -> Result<BusTx<'a, SeaOrm>, StoreError> {
        // The driver has rolled back, so an event would commit alone.
        if D::TransactionManager::get_transaction_depth(self) == 0 {
            return Err(refused(
                StoreErrorKind::TransactionLost,
                "write an event",
                NESTED_BEGIN,
            ));
        }
        Ok(BusTx::unwatched(Writer::of_sqlx::<D>(
            self,
            TransactionState::Open,
        )))
    }
}
