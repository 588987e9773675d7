//! The results of statements, and what is left of them when an engine ends.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use tokio::{task::JoinSet, time::Instant};

use crate::{
    error::StoreError,
    relay::{
        returning::Search,
        scheduler::{Move, Scheduler},
        skip::Began,
    },
    store::{HeldSummary, OutboxRow, RelayStore, Settled, WatermarkProbe},
    telemetry,
};

/// Kept events of a stream that are deleted with one statement.
pub(super) const PRUNE_ROWS: u32 = 1000;

/// A finished statement.
pub(super) enum Done {
    /// Rows were read; some of them may have come back right before.
    Read {
        began: Began,
        /// Or the store was told of them.
        from_table: bool,
        returned: HashSet<i64>,
        read: Result<Read, StoreError>,
    },
    /// Rows were moved to the held table, or bringing held rows back failed.
    Moved(Vec<Move>, Result<(), StoreError>),
    Deleted(Vec<Settled>, Result<u64, StoreError>),
    /// A search for held rows that may come back.
    Searched(Search, Result<Found, StoreError>),
    Renewed(Instant, Result<(), StoreError>),
    Watermark(Result<Option<WatermarkProbe>, StoreError>),
    Pruned(Result<Pruned, StoreError>),
}

pub(super) struct Read {
    pub(super) rows: Vec<OutboxRow>,
    /// The lowest held number of each key.
    pub(super) lowest: HashMap<String, i64>,
}

#[derive(Default)]
pub(super) struct Pruned {
    pub(super) rows: u64,
    /// The streams that could not be checked, each with the reason.
    pub(super) unchecked: Vec<(String, String)>,
}

pub(super) struct Found {
    pub(super) heads: Vec<HeldSummary>,
    pub(super) next_due: Option<Duration>,
}

/// The confirmed rows that an ended engine has not deleted yet.
pub(in crate::relay) struct Undeleted<S: RelayStore> {
    pub(super) store: S,
    pub(super) target: String,
    pub(super) keep: bool,
    pub(super) scheduler: Scheduler,
    pub(super) tasks: JoinSet<Done>,
}

impl<S: RelayStore> Undeleted<S> {
    /// Deletes them after any end of the engine: it saves duplicates and is never wrong.
    pub(in crate::relay) async fn delete(mut self) {
        while let Some(done) = self.tasks.join_next().await {
            if let Ok(Done::Deleted(rows, Err(_))) = done {
                self.scheduler.return_confirmed(rows);
            }
        }
        let rows = self.scheduler.take_confirmed();
        if !rows.is_empty()
            && let Err(error) = delete(&self.store, &self.target, self.keep, &rows).await
        {
            tracing::debug!(
                rows = rows.len(), error = %telemetry::Chain(&error),
                "confirmed rows stay and will be sent again"
            );
        }
    }
}

/// Deletes confirmed rows, or keeps them for a while.
pub(super) async fn delete<S: RelayStore>(
    store: &S,
    target: &str,
    keep: bool,
    rows: &[Settled],
) -> Result<u64, StoreError> {
    if keep {
        return store.keep(target, rows).await;
    }
    store.settle(target, rows).await
}
