//! Defines the kinds of transaction in which a publisher can write events.

use std::{fmt, ptr, sync::Arc};

use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::DatabaseTransaction;

use super::open_check::check_in_transaction;
use crate::{
    SeaOrm,
    db::{
        dialect::Query,
        driver::{AnyTransaction, SqlxConnection, SqlxDatabase},
        error::refused,
        keyed_events::KeyedEvents,
    },
};

/// The connection on which the store writes a publisher's events.
#[derive(Clone)]
pub struct Writer<'a> {
    connection: Connection<'a>,
    state: TransactionState,
    /// The address of the borrowed transaction or connection.
    pub(super) address: usize,
    /// The record of the transaction's events with a key. `None` for a transaction of SeaORM or sqlx.
    pub(super) keyed_events: Option<&'a KeyedEvents>,
}

#[derive(Clone)]
enum Connection<'a> {
    Shared(&'a dyn Query),
    /// A connection of sqlx, which needs a lock around it.
    Exclusive(Arc<dyn Query + Send + 'a>),
}

/// What the type of a connection says about its transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TransactionState {
    Open,
    /// Before each write, the store asks the database whether a transaction is open.
    Unknown,
}

impl<'a> Writer<'a> {
    pub(super) fn of_sea_orm(connection: &'a dyn Query, state: TransactionState) -> Self {
        let address = ptr::from_ref(connection).addr();
        let connection = Connection::Shared(connection);
        Self {
            connection,
            address,
            state,
            keyed_events: None,
        }
    }

    pub(super) fn of_sqlx<D: SqlxDatabase>(
        connection: &'a mut D::Connection,
        state: TransactionState,
    ) -> Self {
        let address = ptr::from_ref(connection).addr();
        let connection = Connection::Exclusive(Arc::new(SqlxConnection::<D, _>::new(connection)));
        Self {
            connection,
            address,
            state,
            keyed_events: None,
        }
    }

    pub(super) fn recording(mut self, keyed_events: &'a KeyedEvents) -> Self {
        self.keyed_events = Some(keyed_events);
        self
    }

    /// Works like [`for_insert`](Self::for_insert), for statements that can wait for another transaction.
    pub(crate) async fn transaction(
        &self,
        store: &SeaOrm,
        operation: &'static str,
    ) -> Result<&dyn Query, StoreError> {
        self.keyed_events.inspect(|events| events.note_statement());
        self.for_insert(store, operation).await
    }

    /// Returns the transaction. Fails if the connection has none, or belongs to another kind of database, which would
    /// not understand the store's SQL.
    pub(super) async fn for_insert(
        &self,
        store: &SeaOrm,
        operation: &'static str,
    ) -> Result<&dyn Query, StoreError> {
        store.check_connection(operation)?;
        let tx: &dyn Query = match &self.connection {
            Connection::Shared(tx) => *tx,
            Connection::Exclusive(tx) => tx.as_ref(),
        };
        if tx.backend() != store.dialect().backend() {
            let message = "the transaction belongs to another kind of database than the store";
            return Err(refused(StoreErrorKind::Configuration, operation, message));
        }
        if self.state == TransactionState::Unknown {
            check_in_transaction(store, tx, operation).await?;
        }
        Ok(tx)
    }
}

impl<'a> From<&'a DatabaseTransaction> for Writer<'a> {
    fn from(tx: &'a DatabaseTransaction) -> Self {
        Self::of_sea_orm(tx, TransactionState::Open)
    }
}

impl<'a> From<&'a AnyTransaction> for Writer<'a> {
    fn from(tx: &'a AnyTransaction) -> Self {
        Self {
            keyed_events: tx.keyed_events.as_deref(),
            ..Self::of_sea_orm(tx, TransactionState::Open)
        }
    }
}

impl fmt::Debug for Writer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").finish_non_exhaustive()
    }
}
