//! Lends a handler its transaction of sqlx. sqlx needs exclusive access, and the inbox keeps the transaction.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use sqlx::{Database, Transaction};
use tokio::sync::{Mutex, MutexGuard};

use super::{BatchContext, Context, cannot_begin};
use crate::error::StoreError;

/// The type as which a store lends a transaction of sqlx.
pub type SqlxCell<D> = Mutex<Transaction<'static, D>>;

/// The transaction that [`Context::begin_sqlx`] has begun. It dereferences to sqlx's `Transaction`.
///
/// Pass `&mut tx` to `publish` and to your functions, and `&mut **tx` to a query. Dropping this value does not end the
/// transaction.
pub struct SqlxGuard<'a, D: Database>(MutexGuard<'a, Transaction<'static, D>>);

impl Context {
    /// Works like [`begin`](Self::begin), and returns a transaction of sqlx for the database `D`.
    ///
    /// ```
    /// # use outbox_core::{Context, HandlerError};
    /// # async fn charge(_: String) -> Result<String, std::io::Error> { Ok(String::new()) }
    /// # async fn save<D: sqlx::Database>(_: &mut sqlx::Transaction<'_, D>, _: String) -> sqlx::Result<()> { Ok(()) }
    /// # async fn example<Postgres: sqlx::Database>(cx: Context) -> Result<(), HandlerError> {
    /// let receipt = charge(cx.idempotency_key()).await.map_err(HandlerError::unavailable)?;
    /// let mut tx = cx.begin_sqlx::<Postgres>().await?;
    /// save(&mut tx, receipt).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`begin`](Self::begin). The kind is also [`Configuration`](crate::error::StoreErrorKind::Configuration) if
    /// `D` is not the database of the bus, or if the handler still borrows the transaction.
    pub async fn begin_sqlx<D: Database>(&self) -> Result<SqlxGuard<'_, D>, StoreError> {
        let cell = self.begin_as::<SqlxCell<D>>().await?;
        // A wait for the lock would never end, because the handler itself holds it.
        cell.try_lock().map(SqlxGuard).map_err(|_| {
            cannot_begin(
                "the handler already borrows its transaction: use the argument `tx`, or the result of the first \
                 `begin_sqlx`",
            )
        })
    }

    /// Gives the context of a unit test the transaction that [`begin_sqlx`](Self::begin_sqlx) returns, also on a clone.
    /// The transaction is not committed. Does nothing outside unit tests.
    #[must_use]
    pub fn with_sqlx_transaction<D: Database>(self, tx: Transaction<'static, D>) -> Self {
        self.with_transaction(Arc::new(SqlxCell::new(tx)))
    }
}

impl BatchContext {
    /// As [`Context::begin_sqlx`].
    pub async fn begin_sqlx<D: Database>(&self) -> Result<SqlxGuard<'_, D>, StoreError> {
        self.0.begin_sqlx().await
    }

    /// As [`Context::with_sqlx_transaction`].
    #[must_use]
    pub fn with_sqlx_transaction<D: Database>(self, tx: Transaction<'static, D>) -> Self {
        Self(self.0.with_sqlx_transaction(tx))
    }
}

impl<D: Database> Deref for SqlxGuard<'_, D> {
    type Target = Transaction<'static, D>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<D: Database> DerefMut for SqlxGuard<'_, D> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<D: Database> fmt::Debug for SqlxGuard<'_, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlxGuard").finish_non_exhaustive()
    }
}
