//! This periodic job counts a service's dead letters. It also replays the dead letters that had no handler, if this
//! runtime has the handler. Its first run replays those whose saga had a state that only this runtime's build can read.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    Health,
    bus::Bus,
    error::BoxError,
    periods::Periods,
    store::{ConsumerDescription, RuntimeStore, SagaRows},
};

pub(super) struct DeadLetterWatch<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) health: Health,
    pub(super) consumers: Vec<ConsumerDescription>,
    /// The inbox's retention. Older messages are not replayed, because the inbox can have forgotten that it handled a
    /// copy of them.
    pub(super) retention: Duration,
    pub(super) last_search: Option<EmptySearch>,
    /// The runtime's sagas, until their dead letters have been searched once.
    pub(super) unsearched_sagas: Option<SagaRows>,
}

/// A search that has found no dead letter to replay.
#[derive(Clone, Copy)]
pub(super) struct EmptySearch {
    /// The number of dead letters at the time of the search.
    count: u64,
    at: Instant,
}

impl<S: RuntimeStore> DeadLetterWatch<S> {
    pub(super) async fn tick(&mut self) -> Result<(), BoxError> {
        let store = self.bus.store();
        let counted = store.dead_letter_count().await;
        self.health.set_dead_letters(counted.as_ref().ok().copied());
        let count = counted?;
        self.bus.metrics().dead_letter_count(count);
        if let Some(sagas) = self.unsearched_sagas.as_ref().filter(|_| count > 0) {
            let replayed = store.replay_readable(sagas).await?;
            if replayed > 0 {
                tracing::info!(
                    count = replayed,
                    "this build can read the states of sagas, and replays their dead letters"
                );
            }
        }
        self.unsearched_sagas = None;
        if count > 0 && !self.consumers.is_empty() {
            store.settle_moved_letters().await?;
        }

        // The search reads all letters of missing handlers, so it is skipped while the count is
        // unchanged. But counting stops at `Backlog::COUNT_LIMIT`, so an unchanged count can hide new dead letters. The
        // search is therefore still repeated after some time.
        let is_current = |search: EmptySearch| {
            search.count == count && search.at.elapsed() < Periods::current().queue_repair
        };
        if count == 0 || self.consumers.is_empty() {
            self.last_search = None;
        } else if !self.last_search.is_some_and(is_current) {
            let replayed = store
                .replay_unhandled(&self.consumers, self.retention)
                .await?;
            self.last_search = (replayed == 0).then(|| EmptySearch {
                count,
                at: Instant::now(),
            });
        }
        Ok(())
    }
}
