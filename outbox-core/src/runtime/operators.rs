//! Requests of operators to all processes: pauses, and replays of many dead letters.

use std::sync::Arc;

use tokio::sync::Notify;

use crate::{
    admin::Admin,
    broker::Broker,
    error::StoreError,
    pauses::Pauses,
    store::{AdminStore, AuditEntry, OrderedStore},
    telemetry::OutageLog,
};

/// The requests of operators, as this process knows them.
#[derive(Clone, Default)]
pub(super) struct Requests {
    pub(super) pauses: Pauses,
    /// Notified while a replay runs.
    replay: Arc<Notify>,
}

impl Requests {
    /// After an error, what was known before still counts.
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
