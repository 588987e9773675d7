//! Transactions of the relay, which move rows from one table to another.

use super::lease;
use crate::{
    SeaOrm,
    db::{error::refused, system_transaction::SystemTransaction},
};
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::Lease,
};

impl<'a> SystemTransaction<'a> {
    /// Begins a transaction by renewing the lease, so that a relay that has lost it changes nothing. The lease's row is
    /// locked until the transaction ends, so no other relay can take the lease.
    pub(crate) async fn fenced(
        store: &'a SeaOrm,
        operation: &'static str,
        lease: &Lease,
    ) -> Result<Self, StoreError> {
        Self::fenced_with(store, operation, lease, false).await
    }

    /// The same for a transfer, which can have `caught_up` with its source.
    pub(crate) async fn fenced_with(
        store: &'a SeaOrm,
        operation: &'static str,
        lease: &Lease,
        caught_up: bool,
    ) -> Result<Self, StoreError> {
        let tx = Self::begin_with(store, operation, lease.length / 2, true).await?;
        if tx.execute(lease::renewal(store, lease, caught_up)).await? == 0 {
            tx.rollback().await;
            return Err(lease::lost(operation));
        }
        Ok(tx)
    }

    /// Goes on if all rows were copied and deleted. Otherwise another process has taken some, and nothing is moved.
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
