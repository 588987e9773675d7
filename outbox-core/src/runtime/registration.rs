//! This module keeps a runtime's *entry*, its row in `outbox_process`, up to date.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::{RuntimeError, recording::Recording};
use crate::{
    Health,
    broker::{Broker, BrokerErrorKind},
    bus::Bus,
    copy_check::CopyCheck,
    error::StoreError,
    periods::Periods,
    problem::Problem,
    store::{Process, ProcessDescription, ProcessStatus, RuntimeStore, SubjectRecord},
    telemetry::{Chain, OutageLog},
};

/// How often the runtime compares its health with the status in its last heartbeat. A change causes an early heartbeat.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// How long the entry of an ended runtime stays. The entry shows which handlers a deploy has removed, and has the
/// samples of the runtime's last hour.
const RETENTION: Duration = Duration::from_hours(1);
/// How long a stop waits for the database to mark the entry as stopped. An entry without that mark expires.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// This runtime's entry in `outbox_process`, which tells operators and other runtimes what the runtime runs.
#[derive(Clone)]
pub(super) struct Registration<S: RuntimeStore> {
    pub(super) id: Uuid,
    pub(super) bus: Bus<S>,
    description: ProcessDescription,
    recording: Recording<S>,
}

impl<S: RuntimeStore> Registration<S> {
    pub(super) fn new(
        bus: &Bus<S>,
        description: ProcessDescription,
        recording: Recording<S>,
    ) -> Self {
        Self {
            id: Uuid::now_v7(),
            bus: bus.clone(),
            description,
            recording,
        }
    }

    /// Decides whether the runtime may start, and then writes its entry and its service's record. Returns the subjects of the
    /// service.
    pub(super) async fn register(
        &mut self,
        broker: &Broker,
        copy_checks: &[CopyCheck<S>],
    ) -> Result<SubjectRecord, RuntimeError> {
        self.recording.check(broker).await?;
        // While a broker is unavailable, its consumers and its relay repeat the check before they use it.
        for check in copy_checks {
            match check.admit().await {
                Err(error) if error.kind() == BrokerErrorKind::Configuration => {
                    return Err(error.into());
                }
                _ => {}
            }
        }
        self.bus
            .store()
            .heartbeat(self.id, &self.description, &ProcessStatus::default())
            .await?;
        self.recording.write(broker).await
    }

    /// Removes the traces of a refused start.
    pub(super) async fn withdraw(&self) {
        let removing = async {
            self.bus.store().delete_process(self.id).await?;
            self.recording.undo(self.id).await
        };
        let _ = timeout(STOP_TIMEOUT * 5, removing).await;
    }

    /// Marks the entry as stopped, and adds the samples since the last heartbeat.
    pub(super) async fn mark_stopped(&self, health: &Health) {
        // The only problem of a stopping runtime would be that it does not run.
        let status = ProcessStatus {
            problems: Vec::new(),
            ..health.sample()
        };
        let _ = timeout(
            STOP_TIMEOUT,
            self.bus.store().mark_stopped(self.id, &status),
        )
        .await;
    }

    /// Sends heartbeats, and reports a change of the broker that outlasts a deploy.
    pub(super) async fn maintain(self, health: Health) {
        let mut log = OutageLog::new("sending the heartbeat", self.bus.metrics());
        let mut sent = ProcessStatus::default();
        let mut sent_at = Instant::now();
        let started = Instant::now();
        // The runtimes that start during a change report it, so the others need not read the record again.
        let mut may_change_broker = true;
        loop {
            sleep(SAMPLE_EVERY).await;
            let status = health.sample();
            let interval = if needs_early_heartbeat(&status, &sent) {
                Periods::current().early_heartbeat
            } else {
                Periods::current().heartbeat
            };
            if sent_at.elapsed() < interval {
                continue;
            }
            sent_at = Instant::now();
            let result = self.heartbeat(&status).await;
            let error = result.as_ref().err().map(|error| Chain(error).to_string());
            health.set_error("sending the heartbeat", error);
            let processes = match result {
                Ok(processes) => processes,
                Err(error) => {
                    log.failed("runtime", &error);
                    continue;
                }
            };
            log.worked("runtime");
            health.database().heartbeat_stored();
            sent = status;
            if may_change_broker
                && started.elapsed() > Periods::current().rollout
                && let Ok(change) = self.recording.unfinished_change().await
            {
                may_change_broker = change.is_some();
                health.set_found(
                    "brokers",
                    change.map(|change| Problem::setting("broker", &change)),
                );
            }
            self.delete_outdated(&processes).await;
        }
    }

    async fn delete_outdated(&self, processes: &[Process]) {
        let is_own = |process: &&Process| process.service == self.bus.service();
        let own: Vec<_> = processes.iter().filter(is_own).collect();
        for id in outdated(&own) {
            // An error is ignored, because the deletion is repeated after the next heartbeat.
            let _ = self.bus.store().delete_process(id).await;
        }
    }

    /// Writes this runtime's entry, and then returns the entries of all runtimes.
    async fn heartbeat(&self, status: &ProcessStatus) -> Result<Vec<Process>, StoreError> {
        let store = self.bus.store();
        store.heartbeat(self.id, &self.description, status).await?;
        store.processes().await
    }
}

/// Returns whether operators should see `new` before the next regular heartbeat. That is the case if the problems or
/// the long-running messages differ from `old`, or if an idle consumer works again.
fn needs_early_heartbeat(new: &ProcessStatus, old: &ProcessStatus) -> bool {
    let is_same =
        |(new, old): (&Problem, &Problem)| new.is_same(old) && new.severity() == old.severity();
    new.running != old.running
        || !old.idle.is_subset(&new.idle)
        || new.problems.len() != old.problems.len()
        || !new.problems.iter().zip(&old.problems).all(is_same)
}

/// Returns the entries that can be deleted. Such a runtime has ended long ago, and each of its consumers is also in a
/// later entry. `processes` has the entries of one service, in the order of their starts.
fn outdated(processes: &[&Process]) -> Vec<Uuid> {
    let is_outdated = |(index, process): &(usize, &&Process)| {
        let later = processes.get(index + 1..).unwrap_or_default();
        let has_successor = |name| later.iter().any(|later| later.consumer(name).is_some());
        let mut consumers = process.description.consumers.iter();
        process.heartbeat_age > RETENTION
            && !later.is_empty()
            && consumers.all(|consumer| has_successor(&consumer.name))
    };
    let outdated = processes.iter().enumerate().filter(is_outdated);
    outdated.map(|(_, process)| process.id).collect()
}
