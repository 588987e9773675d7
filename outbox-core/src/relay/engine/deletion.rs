//! Removes confirmed rows from the outbox, while an engine runs and after it has ended.

use tokio::task::JoinSet;

use super::outcomes::StatementOutcome;
use crate::{
    error::StoreError,
    relay::scheduler::RelayScheduler,
    store::{ConfirmedRow, RelayStore},
    telemetry,
};

/// The way in which a confirmed row leaves the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposal {
    /// The row is deleted.
    Delete,
    /// The row moves to `outbox_confirmed`, because the option `keep_confirmed` is set.
    Keep,
}

/// Removes rows that the broker has confirmed from the outbox. Returns how many of the rows were still in the outbox.
///
/// [`RelayStore::delete_confirmed`] deletes the rows. [`RelayStore::keep`] moves them to `outbox_confirmed`.
pub(super) async fn remove_confirmed<S: RelayStore>(
    store: &S,
    target: &str,
    disposal: Disposal,
    rows: &[ConfirmedRow],
) -> Result<u64, StoreError> {
    match disposal {
        Disposal::Delete => store.delete_confirmed(target, rows).await,
        Disposal::Keep => store.keep(target, rows).await,
    }
}

/// The confirmed rows that an ended engine has not deleted yet.
pub(in crate::relay) struct UndeletedRows<S: RelayStore> {
    pub(super) store: S,
    pub(super) target: String,
    pub(super) disposal: Disposal,
    pub(super) scheduler: RelayScheduler,
    pub(super) tasks: JoinSet<StatementOutcome>,
}

impl<S: RelayStore> UndeletedRows<S> {
    /// Deletes the rows, so that the next engine does not publish them again. This is safe without the lease, because the
    /// broker has confirmed the rows.
    pub(in crate::relay) async fn delete(mut self) {
        while let Some(joined) = self.tasks.join_next().await {
            if let Ok(StatementOutcome::Deleted {
                rows,
                result: Err(_),
            }) = joined
            {
                self.scheduler.on_deletion_failed(rows);
            }
        }
        let rows = self.scheduler.take_confirmed();
        if !rows.is_empty()
            && let Err(error) =
                remove_confirmed(&self.store, &self.target, self.disposal, &rows).await
        {
            tracing::debug!(
                rows = rows.len(), error = %telemetry::Chain(&error),
                "confirmed rows stay and will be sent again"
            );
        }
    }
}
