//! Keeps a transfer from adding messages to a queue that lacks earlier ones, after a failover or a restore.
//!
//! A database loses only its last commits. So it has lost earlier pages only if it has also lost the lease, or a page of this
//! process. The transfer therefore compares when it has acquired the lease, and when the queue's last number has fallen.

use std::sync::Arc;

use outbox_core::{
    broker::{BrokerError, Comparer},
    error::StoreError,
    internal::counted,
    store::Loss,
};

use crate::{
    SeaOrm,
    process::loss,
    queue::{broker_error, queue_row},
};

/// How a consumer gets messages back that its queue has lost.
#[derive(Debug, Clone)]
pub(super) enum Recovery {
    /// A comparison copies them from their streams.
    ByComparison(Arc<dyn Comparer>),
    /// The source returns to the queue's position when it is opened.
    BySource,
    /// The broker has deleted the messages.
    Impossible,
}

impl Recovery {
    pub(super) fn comparer(&self) -> Option<Arc<dyn Comparer>> {
        match self {
            Self::ByComparison(comparer) => Some(Arc::clone(comparer)),
            Self::BySource | Self::Impossible => None,
        }
    }

    /// Notes that the consumer's queue has lost `count` messages. Fails if the transfer must not go on to a comparison.
    pub(super) async fn begin(
        &self,
        store: &SeaOrm,
        consumer: &str,
        count: u64,
    ) -> Result<(), BrokerError> {
        let lost = format!(
            "the database has lost its last commits, with {} of the consumer's queue",
            counted(count, "message")
        );
        let is_noted = match self {
            Self::ByComparison(comparer) => {
                comparer.note_loss();
                true
            }
            Self::BySource => true,
            Self::Impossible => report(store, consumer, count, &lost)
                .await
                .map_err(broker_error)?,
        };
        if is_noted {
            store
                .inner
                .appended
                .accept_loss(&store.service.qualify(consumer), count);
        }
        matches!(self, Self::ByComparison(_)).ok_or_else(|| BrokerError::unavailable(lost))
    }
}

/// Compares, and then watches the whole `queue` for a loss. The comparison has also counted on what other processes have appended.
pub(super) async fn compare(
    comparer: &dyn Comparer,
    store: &SeaOrm,
    queue: &str,
) -> Result<(), BrokerError> {
    comparer.compare().await?;
    if let Some(row) = queue_row::get(store, queue).await.map_err(broker_error)? {
        store.inner.appended.rely_on(queue, row.last_seq);
    }
    Ok(())
}

async fn report(
    store: &SeaOrm,
    consumer: &str,
    count: u64,
    lost: &str,
) -> Result<bool, StoreError> {
    let row = loss::row(store, consumer).await?;
    let old = row.as_ref().map(|row| &*row.checkpoint);
    let new = Loss {
        consumer: consumer.to_owned(),
        checkpoint: old.unwrap_or_default().to_owned(),
        reason: Some(format!("{lost}, and the broker has deleted them")),
        count,
        ..Loss::default()
    };
    loss::save_baseline(store, old, &new).await
}
