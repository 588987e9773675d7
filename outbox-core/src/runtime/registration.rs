//! This module keeps a runtime's *entry*, its row in `outbox_process`, up to date, and compares it with the entries of
//! other runtimes.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::{
    RuntimeError,
    conflict::{self, BrokerConflict},
    moves::{self, Starting},
    unknown_reader::find_unknown_reader,
};
use crate::{
    Health,
    broker::{Broker, ConsumerSpec},
    bus::Bus,
    consumer::ConsumerSettings,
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
    consumers: Vec<(Starting, ConsumerSpec)>,
}

/// The result of the checks against the entries of other runtimes.
pub(super) enum RegistrationOutcome {
    /// The runtime may start, with this record of its service's consumers.
    Accepted(SubjectRecord),
    /// The runtime must not start, for this reason.
    Refused(RuntimeError),
}

impl<S: RuntimeStore> Registration<S> {
    pub(super) fn new<'a>(
        bus: &Bus<S>,
        description: ProcessDescription,
        consumers: impl Iterator<Item = &'a ConsumerSettings>,
    ) -> Self {
        let durable = consumers.filter(|settings| !settings.is_every_instance());
        let starting = |settings: &ConsumerSettings| {
            let starting = Starting {
                name: settings.name.to_string(),
                subjects: settings.subjects.clone(),
                declared: settings.declared.clone(),
            };
            (starting, settings.spec())
        };
        Self {
            consumers: durable.map(starting).collect(),
            id: Uuid::now_v7(),
            bus: bus.clone(),
            description,
        }
    }

    /// Writes the runtime's entry, and decides whether the runtime may start.
    pub(super) async fn register(
        &self,
        broker: &Broker,
    ) -> Result<RegistrationOutcome, StoreError> {
        let store = self.bus.store();
        let service = self.bus.service();
        if let Some(error) = find_unknown_reader(store, service, &self.description, broker).await? {
            return Ok(RegistrationOutcome::Refused(error.into()));
        }
        // The other entries are read after this entry is written. Of two runtimes with different brokers that start
        // together, at least one then sees the other.
        let registered = self.heartbeat(&ProcessStatus::default()).await?;
        match self.conflict(&registered) {
            Some(conflict) => Ok(RegistrationOutcome::Refused(conflict.into())),
            None => self.record_subjects(broker, &registered).await,
        }
    }

    /// Records the subjects of the runtime's consumers, and gives moved handlers their unhandled messages.
    async fn record_subjects(
        &self,
        broker: &Broker,
        processes: &[Process],
    ) -> Result<RegistrationOutcome, StoreError> {
        if self.consumers.is_empty() {
            return Ok(RegistrationOutcome::Accepted(SubjectRecord::default()));
        }
        let store = self.bus.store();
        let build = Vec::from_iter(self.consumers.iter().map(|(starting, _)| starting.clone()));
        loop {
            let recorded = store.subscriptions().await?;
            let plan = match moves::plan(self.bus.service(), &build, &recorded, processes) {
                Ok(plan) => plan,
                Err(error) => return Ok(RegistrationOutcome::Refused(error.into())),
            };
            for (_, spec) in &self.consumers {
                for planned in plan.moves.iter().filter(|planned| planned.to == spec.name) {
                    if let Err(error) = store.prepare_move(broker, spec, planned).await {
                        return Ok(RegistrationOutcome::Refused(error.into()));
                    }
                }
            }
            if plan.subscriptions == recorded
                || store
                    .record_subscriptions(&recorded, &plan.subscriptions, &plan.moves)
                    .await?
            {
                return Ok(RegistrationOutcome::Accepted(plan.subscriptions));
            }
        }
    }

    /// Deletes the entry after a refused start, so that other runtimes do not take its refused configuration for the
    /// service's latest one.
    pub(super) async fn withdraw(&self) {
        let _ = timeout(STOP_TIMEOUT * 5, self.bus.store().delete_process(self.id)).await;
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

    /// Sends heartbeats, and reports the problems that the other entries show.
    pub(super) async fn maintain(self, health: Health) {
        let mut log = OutageLog::new("sending the heartbeat", self.bus.metrics());
        let mut sent = ProcessStatus::default();
        let mut sent_at = Instant::now();
        let mut brokers_agreed_at = Instant::now();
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
            self.report_problems(&health, &processes, &mut brokers_agreed_at);
            self.delete_outdated(&processes).await;
        }
    }

    /// Reports another runtime with a different broker.
    fn report_problems(
        &self,
        health: &Health,
        processes: &[Process],
        brokers_agreed_at: &mut Instant,
    ) {
        let mixed =
            conflict::within_service(self.bus.service(), &self.description.targets, processes);
        if mixed.is_none() {
            *brokers_agreed_at = Instant::now();
        }
        let conflict = self
            .conflict(processes)
            .map(|conflict| conflict.to_string())
            .or(mixed.filter(|_| brokers_agreed_at.elapsed() > Periods::current().rollout))
            .map(|conflict| Problem::setting("broker", &conflict));
        health.set_found("processes", conflict);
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

    fn conflict(&self, processes: &[Process]) -> Option<BrokerConflict> {
        conflict::find(self.bus.service(), &self.description.targets, processes)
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
