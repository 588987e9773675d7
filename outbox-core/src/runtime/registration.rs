//! A runtime's entry in the database, and the checks against the entries of other runtimes.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::{
    Health, RuntimeError,
    conflict::{self, BrokerConflict},
    copy::find_foreign_reader,
};
use crate::{
    broker::Broker,
    bus::Bus,
    error::StoreError,
    store::{Process, ProcessDescription, ProcessStore},
    telemetry::Chain,
};

const HEARTBEAT: Duration = Duration::from_secs(20);
/// A consumer without a heartbeat for so long is reported. With the next heartbeat, this is within a minute.
const INACTIVE: Duration = Duration::from_secs(35);
/// How long the entry of an ended runtime stays. Removed handlers are recognised by it.
const RETENTION: Duration = Duration::from_mins(15);
/// How long a stop waits for the database. Without the statement, the entry expires.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The entry of this runtime.
#[derive(Clone)]
pub(super) struct Registration<S: ProcessStore> {
    pub(super) id: Uuid,
    bus: Bus<S>,
    description: ProcessDescription,
}

impl<S: ProcessStore> Registration<S> {
    pub(super) fn new(bus: &Bus<S>, description: ProcessDescription) -> Self {
        Self {
            id: Uuid::now_v7(),
            bus: bus.clone(),
            description,
        }
    }

    /// Writes the entry, and then reads the others. Of two runtimes that start together, at least one sees the other.
    /// Returns the reason if the runtime must not start.
    pub(super) async fn register(
        &self,
        broker: &impl Broker,
    ) -> Result<Option<RuntimeError>, StoreError> {
        let (store, service) = (self.bus.store(), self.bus.service());
        if let Some(error) = find_foreign_reader(store, service, &self.description, broker).await? {
            return Ok(Some(error.into()));
        }
        Ok(self.conflict(&self.heartbeat(None).await?).map(Into::into))
    }

    /// Deletes the entry after a refused start, so that it does not count as the service's latest one.
    pub(super) async fn withdraw(&self) {
        let _ = timeout(STOP_TIMEOUT * 5, self.bus.store().delete_process(self.id)).await;
    }

    pub(super) async fn mark_stopped(&self) {
        let _ = timeout(STOP_TIMEOUT, self.bus.store().mark_stopped(self.id)).await;
    }

    /// Sends heartbeats, and reports what the other entries show.
    pub(super) async fn maintain(self, broker: impl Broker, health: Health) {
        loop {
            sleep(HEARTBEAT).await;
            let problem = health.report().problems.into_iter().next();
            let processes = match self.heartbeat(problem.as_deref()).await {
                Ok(processes) => processes,
                Err(error) => {
                    tracing::debug!(error = %Chain(&error), "the runtime's heartbeat could not be recorded");
                    continue;
                }
            };
            let mut problems = Vec::from_iter(self.conflict(&processes).map(|it| it.to_string()));
            let own = |process: &&Process| process.service == self.bus.service();
            let own: Vec<_> = processes.iter().filter(own).collect();
            problems.extend(inactive_consumers(&broker, &own).await);
            health.deployment_problems(problems);
            for id in outdated(&own) {
                // The next heartbeat tries again.
                let _ = self.bus.store().delete_process(id).await;
            }
        }
    }

    async fn heartbeat(&self, error: Option<&str>) -> Result<Vec<Process>, StoreError> {
        let store = self.bus.store();
        store.heartbeat(self.id, &self.description, error).await?;
        store.processes().await
    }

    fn conflict(&self, processes: &[Process]) -> Option<BrokerConflict> {
        conflict::find(self.bus.service(), &self.description.targets, processes)
    }
}

/// Describes the consumers of a service that have messages and no process.
async fn inactive_consumers(broker: &impl Broker, processes: &[&Process]) -> Vec<String> {
    let is_active = |name: &str| {
        let mut recent = processes.iter().filter(|it| it.heartbeat_age < INACTIVE);
        recent.any(|process| process.consumer(name).is_some())
    };
    let consumers = processes.iter().flat_map(|it| &it.description.consumers);
    let mut names: Vec<_> = consumers.map(|consumer| consumer.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names.retain(|name| !is_active(name));
    if names.is_empty() {
        return Vec::new();
    }
    let progress = timeout(HEARTBEAT / 4, broker.consumers()).await;
    let progress = progress.ok().and_then(Result::ok);
    let problem = |name: &str| {
        let count = match &progress {
            Some(progress) => {
                let own = progress.iter().filter(|consumer| consumer.name == name);
                let count: u64 = own.map(|it| it.waiting + it.unsettled).sum();
                (count > 0).then(|| count.to_string())?
            }
            None => "an unknown number of".to_owned(),
        };
        Some(format!(
            "{count} messages wait for consumer `{name}`, and no process runs it: start one, or remove the consumer with \
             `outbox remove-consumer {name}`"
        ))
    };
    names.into_iter().filter_map(problem).collect()
}

/// The entries of a service that have ended long ago, and that say nothing that later entries do not say.
fn outdated(processes: &[&Process]) -> Vec<Uuid> {
    let is_outdated = |(place, process): &(usize, &&Process)| {
        let later = processes.get(place + 1..).unwrap_or_default();
        let has_successor = |name| later.iter().any(|later| later.consumer(name).is_some());
        let mut consumers = process.description.consumers.iter();
        process.heartbeat_age > RETENTION
            && !later.is_empty()
            && consumers.all(|consumer| has_successor(&consumer.name))
    };
    let outdated = processes.iter().enumerate().filter(is_outdated);
    outdated.map(|(_, process)| process.id).collect()
}
