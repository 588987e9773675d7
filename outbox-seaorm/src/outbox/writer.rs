//! Defines the kinds of transaction in which a publisher can write events.

use std::{fmt, sync::Arc};

use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::DatabaseTransaction;

use super::open_check::check_in_transaction;
use crate::{
    SeaOrm,
    db::{dialect::Query, error::refused},
};

/// The connection on which the store writes a publisher's events.
#[derive(Clone)]
pub struct Writer<'a>(Connection<'a>);

#[derive(Clone)]
enum Connection<'a> {
    /// A transaction of SeaORM.
    SeaOrm(&'a DatabaseTransaction),
    /// A transaction of sqlx.
    Sqlx(Arc<dyn Query + Send + 'a>),
    /// A transaction or a pool. Before each write, the store asks the database whether a transaction is open.
    Unknown(&'a dyn Query),
}

impl<'a> Writer<'a> {
    pub(super) fn of_sqlx(tx: impl Query + Send + 'a) -> Self {
        Self(Connection::Sqlx(Arc::new(tx)))
    }

    /// Wraps a connection that may have no open transaction.
    pub(crate) const fn unchecked(connection: &'a dyn Query) -> Self {
        Self(Connection::Unknown(connection))
    }

    /// Returns the transaction. Fails if the connection has none, or belongs to another kind of database, which would
    /// not understand the store's SQL.
    pub(crate) async fn transaction(
        &self,
        store: &SeaOrm,
        operation: &'static str,
    ) -> Result<&dyn Query, StoreError> {
        store.check_connection(operation)?;
        let tx: &dyn Query = match &self.0 {
            Connection::SeaOrm(tx) => *tx,
            Connection::Sqlx(tx) => tx.as_ref(),
            Connection::Unknown(connection) => *connection,
        };
        if tx.backend() != store.dialect().backend() {
            let message = "the transaction belongs to another kind of database than the store";
            return Err(refused(StoreErrorKind::Configuration, operation, message));
        }
        if let Connection::Unknown(_) = self.0 {
            check_in_transaction(store, tx, operation).await?;
        }
        Ok(tx)
    }
}

impl<'a> From<&'a DatabaseTransaction> for Writer<'a> {
    fn from(tx: &'a DatabaseTransaction) -> Self {
        Self(Connection::SeaOrm(tx))
    }
}

impl fmt::Debug for Writer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").finish_non_exhaustive()
    }
}
