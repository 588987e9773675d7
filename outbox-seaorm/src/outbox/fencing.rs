//! Makes sure that only the holder of the lease can commit a move of rows between tables. Such a transaction is
//! *fenced*: its first statement renews the lease, and fails if another process has taken the lease.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::Lease,
};

use super::lease;
use crate::{
    SeaOrm,
    db::{dialect::Durability, error::refused, system_transaction::SystemTransaction},
    store::Renewal,
};

impl<'a> SystemTransaction<'a> {
    /// Begins a transaction by renewing the lease, so that a relay that has lost it changes nothing. The lease's row is
    /// locked until the transaction ends, so no other relay can take the lease.
    pub(crate) async fn fenced(
        store: &'a SeaOrm,
        operation: &'static str,
        lease: &Lease,
    ) -> Result<Self, StoreError> {
        Self::fenced_with(store, operation, lease, Renewal::Plain).await
    }

    /// Begins a [fenced](Self::fenced) transaction with the given kind of renewal.
    pub(crate) async fn fenced_with(
        store: &'a SeaOrm,
        operation: &'static str,
        lease: &Lease,
        renewal: Renewal,
    ) -> Result<Self, StoreError> {
        // If this process freezes, the server ends the transaction before the lease expires, so a standby can take over.
        let tx = Self::begin_with(store, operation, lease.length / 2, Durability::Durable).await?;
        if tx
            .execute(lease::renew_statement(store, lease, renewal))
            .await?
            == 0
        {
            tx.rollback().await;
            return Err(lease::lost(operation));
        }
        Ok(tx)
    }

    /// Returns the transaction if exactly `rows` rows were copied and deleted. Otherwise another process has changed
    /// some of the rows, and the transaction is rolled back.
    pub(crate) async fn all_moved(
        self,
        rows: u64,
        copied: u64,
        deleted: u64,
    ) -> Result<Self, StoreError> {
        if copied == rows && deleted == rows {
            return Ok(self);
        }
        let operation = self.operation;
        self.rollback().await;
        let message = format!(
            "of {rows} rows {copied} were there and {deleted} could be deleted; nothing was moved"
        );
        Err(refused(StoreErrorKind::Other, operation, message))
    }
}
