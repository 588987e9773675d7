//! Tells the asker of a request that the request was cancelled or discarded before a handler got it.

use outbox_core::{
    broker::WireMessage,
    error::StoreError,
    store::{OutboxRecord, OutboxRow},
    wire,
};

use super::insert::insert;
use crate::{SeaOrm, db::dialect::Query};

/// The failure `cancelled` of a request.
pub(crate) struct CancelledRequest {
    pub(crate) record: OutboxRecord,
    /// The target of the request, from whose broker the asker expects the outcome.
    target: String,
}

impl CancelledRequest {
    /// Returns the failure of a request that `consumer` has received, or `None` if no asker waits.
    pub(crate) fn of_message(
        store: &SeaOrm,
        target: &str,
        consumer: &str,
        request: &WireMessage,
    ) -> Option<Self> {
        let service = store.service.name().unwrap_or_default();
        Some(Self {
            record: request.failure_as_cancelled(service, consumer)?,
            target: target.to_owned(),
        })
    }

    /// Returns the failure of a held event, or `None` if no asker waits.
    pub(crate) fn of_row(store: &SeaOrm, target: &str, row: &OutboxRow) -> Option<Self> {
        Self::of_message(store, target, "", &wire::outgoing(row, "outbox").ok()?)
    }

    /// Publishes the failure in the transaction that ends the request.
    pub(crate) async fn publish(&self, store: &SeaOrm, tx: &dyn Query) -> Result<(), StoreError> {
        insert(store, tx, &self.target, std::slice::from_ref(&self.record)).await
    }
}
