//! Measures the backlog of the outboxes.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::{
    Health,
    bus::Bus,
    component::Component,
    error::{BoxError, StoreError},
    pauses::Pauses,
    store::{HeldReason, RuntimeStore},
    telemetry,
};

/// The process of the leader measures at each tick, the others at each sixth, since there can be many of them.
const OTHERS: u32 = 6;
/// Behind an old snapshot, the query can pass over deleted rows: without a leader, or above an event that is stuck.
/// It then runs less often, and takes a twentieth of the time.
const TIME_SHARE: u32 = 20;

pub(super) struct BacklogWatch<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) health: Health,
    pub(super) pauses: Pauses,
    pub(super) period: Duration,
    pub(super) turn: u32,
}

impl<S: RuntimeStore> BacklogWatch<S> {
    /// Measures the bus's outbox, and at each sixth tick those of the store's other targets, which may have no relay.
    pub(super) async fn tick(&mut self) -> Result<(), BoxError> {
        let turn = self.turn;
        self.turn = (turn + 1) % OTHERS;
        if turn > 0 && !self.health.relays() {
            return Ok(());
        }
        let began = Instant::now();
        let own = self.measure(self.bus.target()).await;
        own.inspect_err(|_| self.turn = 0)?;
        let next = began + (began.elapsed() * TIME_SHARE).min(self.period * OTHERS);
        let mut result = Ok(());
        for target in self.bus.store().targets() {
            if turn == 0 && target != self.bus.target() {
                result = result.and(self.measure(&target).await.inspect_err(|_| self.turn = 0));
            }
        }
        sleep_until(next).await;
        Ok(result?)
    }

    async fn measure(&self, target: &str) -> Result<(), StoreError> {
        let backlog = self.bus.store().backlog(target).await?;
        let held = HeldReason::ALL.map(|reason| (reason.as_str(), backlog.held(reason)));
        let oldest = backlog.oldest_age.unwrap_or_default();
        telemetry::backlog(target, backlog.pending, oldest, &held);
        let is_paused = self
            .pauses
            .of(&Component::Relay(target.to_owned()).to_string())
            .is_some();
        self.health.backlog(target, backlog, is_paused);
        Ok(())
    }
}
