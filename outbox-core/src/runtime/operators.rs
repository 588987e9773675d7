//! Requests of operators to all processes: pauses, and replays of many dead letters.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::Notify,
    time::{MissedTickBehavior, interval, sleep},
};

use crate::{
    admin::{Admin, RESTORABLE_FOR},
    broker::Broker,
    error::StoreError,
    pauses::Pauses,
    periods::Periods,
    store::{AdminStore, AuditEntry, OrderedStore},
    telemetry::OutageLog,
};

const PRUNE_EVERY: Duration = Duration::from_hours(1);
/// How long the audit log is kept.
const AUDIT_RETENTION: Duration = Duration::from_secs(366 * 86_400);
const PRUNE_ROWS: u32 = 1000;

/// The requests of operators, as this process knows them.
#[derive(Clone, Default)]
pub(super) struct Requests {
    pub(super) pauses: Pauses,
    /// Notified while a replay runs.
    replay: Arc<Notify>,
}

impl Requests {
    pub(super) async fn read(&self, store: &impl AdminStore) -> Result<(), StoreError> {
        let entries = store.in_effect().await?.into_iter();
        let (paused, replays): (Vec<_>, Vec<_>) = entries.partition(AuditEntry::is_pause);
        let by = |entry: AuditEntry| (entry.subject.clone(), entry.operator_and_reason());
        self.pauses.replace(paused.into_iter().map(by).collect());
        if !replays.is_empty() {
            self.replay.notify_one();
        }
        Ok(())
    }

    /// Reads the requests every few seconds.
    pub(super) async fn watch(self, store: impl AdminStore) {
        let mut ticks = interval(Periods::current().operator_requests);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first one is at once, and this was done before the start.
        ticks.tick().await;
        let mut outage = OutageLog::new("looking for what is paused");
        loop {
            ticks.tick().await;
            // During an outage, what was known before still counts.
            match self.read(&store).await {
                Ok(()) => outage.worked("runtime"),
                Err(error) => outage.failed("runtime", &error),
            }
        }
    }

    /// Continues replays that no other process runs.
    pub(super) async fn run_replays<S: AdminStore + OrderedStore, B: Broker>(
        self,
        admin: Admin<S, B>,
    ) {
        let mut outage = OutageLog::new("replaying dead letters");
        loop {
            self.replay.notified().await;
            match admin.run_replays().await {
                Ok(()) => outage.worked("runtime"),
                Err(error) => outage.failed("runtime", &error),
            }
        }
    }
}

pub(super) async fn prune_audit_log(store: impl AdminStore) {
    loop {
        // If it fails, the next turn is soon enough.
        let _ = store.prune_backups(RESTORABLE_FOR).await;
        let _ = store.prune_audit_log(AUDIT_RETENTION, PRUNE_ROWS).await;
        sleep(PRUNE_EVERY).await;
    }
}
