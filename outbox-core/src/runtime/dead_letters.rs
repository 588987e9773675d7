//! Counts a service's dead letters, and replays those whose missing handler this runtime has.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    Health,
    bus::Bus,
    error::BoxError,
    periods::Periods,
    store::{ConsumerDescription, RuntimeStore},
    telemetry,
};

pub(super) struct DeadLetterWatch<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) health: Health,
    pub(super) consumers: Vec<ConsumerDescription>,
    /// The inbox's retention. It can have forgotten that a copy of an older message was handled.
    pub(super) retention: Duration,
    /// The count at the last search for letters to replay, and its time.
    pub(super) searched: Option<(u64, Instant)>,
}

impl<S: RuntimeStore> DeadLetterWatch<S> {
    pub(super) async fn tick(&mut self) -> Result<(), BoxError> {
        let store = self.bus.store();
        let count = store.dead_letter_count().await;
        self.health.dead_letters(count.as_ref().ok().copied());
        let count = count?;
        telemetry::dead_letter_count(count);

        // The search reads all dead letters. The count has a limit, so an unchanged one only delays the search.
        let is_known = |(known, at): (u64, Instant)| {
            known == count && at.elapsed() < Periods::current().queue_repair
        };
        if count == 0 || self.consumers.is_empty() {
            self.searched = None;
        } else if !self.searched.is_some_and(is_known) {
            let replayed = store
                .replay_unhandled(&self.consumers, self.retention)
                .await?;
            self.searched = (replayed == 0).then(|| (count, Instant::now()));
        }
        Ok(())
    }
}
