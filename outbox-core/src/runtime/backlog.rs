//! Measures the backlog of the outboxes.

use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Health;
use crate::{
    bus::Bus,
    periods::Periods,
    store::{AdminStore, Backlog},
    telemetry::{self, Chain},
};

/// The process of the leader measures at each tick, the others at each sixth, since there can be many of them.
const OTHERS: u32 = 6;
/// Behind an old snapshot, the query can pass over deleted rows: without a leader, or above an event that is stuck.
/// It then runs less often, and takes a twentieth of the time.
const TIME_SHARE: u32 = 20;

/// Measures the bus's outbox, and at each sixth tick those of the store's other targets, which may have no relay.
pub(super) async fn observe<S: AdminStore>(bus: Bus<S>, health: Health) {
    let mut others = bus.store().targets();
    others.retain(|target| target != bus.target());
    let every = Periods::current().outbox_backlog;
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut turn = 0;
    loop {
        ticks.tick().await;
        if turn > 0 && !health.relays() {
            turn = (turn + 1) % OTHERS;
            continue;
        }
        let began = Instant::now();
        let Some(backlog) = measure(&bus, bus.target()).await else {
            turn = 0;
            continue;
        };
        ticks.reset_after((began.elapsed() * TIME_SHARE).clamp(every, every * OTHERS));
        health.backlog(backlog);
        if turn == 0 {
            for target in &others {
                if let Some(backlog) = measure(&bus, target).await {
                    health.backlog_of(target, backlog);
                }
            }
        }
        turn = (turn + 1) % OTHERS;
    }
}

/// Only the store's own time-out applies: a query that is given up here would go on in the database, and the next one
/// would take another connection.
async fn measure<S: AdminStore>(bus: &Bus<S>, target: &str) -> Option<Backlog> {
    match bus.store().backlog(target).await {
        Ok(backlog) => {
            telemetry::backlog(target, &backlog);
            Some(backlog)
        }
        Err(error) => {
            tracing::debug!(target_name = target, error = %Chain(&error), "the backlog could not be measured");
            None
        }
    }
}
