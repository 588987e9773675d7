//! This periodic job measures the backlog of each target's outbox.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::{
    Health,
    bus::Bus,
    component::Component,
    error::{BoxError, StoreError},
    pauses::Pauses,
    store::{HeldReason, RuntimeStore},
};

/// The leader's process measures at each tick. Other processes measure once per this many ticks, because there can be
/// many of them.
const STANDBY_TICKS: u32 = 6;
/// The next measurement waits for this multiple of the last measurement's duration, so that a slow query takes only a
/// twentieth of the time.
///
/// The query is slow if it has to scan many deleted rows, which the database keeps while an old snapshot is open. The
/// query normally skips such rows by starting at the number that the leader stores in its lease. That does not help if
/// there is no leader, or if a stuck event keeps that number low.
const PAUSE_FACTOR: u32 = 20;

pub(super) struct BacklogWatch<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) health: Health,
    pub(super) pauses: Pauses,
    pub(super) period: Duration,
    /// The number of the next tick, modulo `STANDBY_TICKS`. An error resets it, so that the next tick measures again.
    pub(super) tick: u32,
}

impl<S: RuntimeStore> BacklogWatch<S> {
    /// Measures the outbox of the bus's target. Each sixth tick also measures the store's other targets, which may have
    /// no relay.
    pub(super) async fn tick(&mut self) -> Result<(), BoxError> {
        let tick = self.tick;
        self.tick = (tick + 1) % STANDBY_TICKS;
        if tick > 0 && !self.health.is_leader() {
            return Ok(());
        }
        let began = Instant::now();
        let own = self.measure(self.bus.target()).await;
        own.inspect_err(|_| self.tick = 0)?;
        let next = began + (began.elapsed() * PAUSE_FACTOR).min(self.period * STANDBY_TICKS);
        let mut result = Ok(());
        for target in self.bus.store().targets() {
            if tick == 0 && target != self.bus.target() {
                let measured = self.measure(&target).await.inspect_err(|_| self.tick = 0);
                result = result.and(measured);
            }
        }
        sleep_until(next).await;
        Ok(result?)
    }

    async fn measure(&self, target: &str) -> Result<(), StoreError> {
        let backlog = self.bus.store().backlog(target).await?;
        let held = HeldReason::ALL.map(|reason| (reason.as_str(), backlog.held(reason)));
        let oldest = backlog.oldest_age.unwrap_or_default();
        self.bus
            .metrics()
            .backlog(target, backlog.pending, oldest, &held);
        let relay = Component::Relay(target.to_owned()).to_string();
        self.health
            .set_backlog(target, backlog, self.pauses.state(&relay));
        Ok(())
    }
}
