//! A runtime's entry in the database, and the checks against the entries of other runtimes.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::{
    RuntimeError,
    conflict::{self, BrokerConflict},
    consumer_watch::ConsumerWatch,
    copy::find_foreign_reader,
    rename,
};
use crate::{
    Health,
    broker::Broker,
    bus::Bus,
    error::StoreError,
    periods::Periods,
    problem::Problem,
    store::{Process, ProcessDescription, ProcessStatus, RuntimeStore},
    telemetry::Chain,
};

/// How often the runtime's state is compared with that of its last heartbeat.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// How long the entry of an ended runtime stays. Removed handlers are recognised by it, and it has the samples of its last hour.
const RETENTION: Duration = Duration::from_hours(1);
/// How long a stop waits for the database. Without the statement, the entry expires.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The entry of this runtime.
#[derive(Clone)]
pub(super) struct Registration<S: RuntimeStore> {
    pub(super) id: Uuid,
    bus: Bus<S>,
    description: ProcessDescription,
    /// The consumers that can have a new name.
    may_be_new: Vec<String>,
}

impl<S: RuntimeStore> Registration<S> {
    pub(super) fn new(
        bus: &Bus<S>,
        description: ProcessDescription,
        may_be_new: Vec<String>,
    ) -> Self {
        Self {
            may_be_new,
            id: Uuid::now_v7(),
            bus: bus.clone(),
            description,
        }
    }

    /// Writes the entry, and then reads the others. Of two runtimes that start together, at least one sees the other.
    /// Returns the reason if the runtime must not start.
    pub(super) async fn register(
        &self,
        broker: &Broker,
    ) -> Result<Option<RuntimeError>, StoreError> {
        let (store, service) = (self.bus.store(), self.bus.service());
        let processes = store.processes().await?;
        if let Err(error) = rename::check(
            service,
            &self.description.consumers,
            &self.may_be_new,
            &processes,
        ) {
            return Ok(Some(error.into()));
        }
        if let Some(error) = find_foreign_reader(store, service, &self.description, broker).await? {
            return Ok(Some(error.into()));
        }
        Ok(self
            .conflict(&self.heartbeat(&ProcessStatus::default()).await?)
            .map(Into::into))
    }

    /// Deletes the entry after a refused start, so that it does not count as the service's latest one.
    pub(super) async fn withdraw(&self) {
        let _ = timeout(STOP_TIMEOUT * 5, self.bus.store().delete_process(self.id)).await;
    }

    pub(super) async fn mark_stopped(&self) {
        let _ = timeout(STOP_TIMEOUT, self.bus.store().mark_stopped(self.id)).await;
    }

    /// Sends heartbeats, and reports the problems that the other entries and the broker show.
    pub(super) async fn maintain(self, broker: Broker, health: Health) {
        let mut watch = ConsumerWatch::new(broker, self.description.consumers.clone());
        let (mut conflict, mut abandoned) = (None, None);
        let (mut sent, mut sent_at) = (ProcessStatus::default(), Instant::now());
        loop {
            sleep(SAMPLE_EVERY).await;
            watch.observe(self.bus.store(), &health).await;
            health.service_problems(
                watch
                    .problems
                    .iter()
                    .chain(&conflict)
                    .chain(&abandoned)
                    .cloned()
                    .collect(),
            );
            let status = health.sample();
            let interval = if differ(&status, &sent) {
                Periods::current().early_heartbeat
            } else {
                Periods::current().heartbeat
            };
            if sent_at.elapsed() < interval {
                continue;
            }
            sent_at = Instant::now();
            let processes = match self.heartbeat(&status).await {
                Ok(processes) => processes,
                Err(error) => {
                    tracing::debug!(error = %Chain(&error), "the runtime's heartbeat could not be recorded");
                    continue;
                }
            };
            sent = status;
            let error = self.conflict(&processes).map(|it| it.to_string());
            conflict = error.map(|error| Problem::BrokerConflict { error });
            abandoned =
                rename::abandoned(self.bus.service(), &self.description.consumers, &processes);
            let own = |process: &&Process| process.service == self.bus.service();
            let own: Vec<_> = processes.iter().filter(own).collect();
            watch.set_processes(&own);
            for id in outdated(&own) {
                // The next heartbeat tries again.
                let _ = self.bus.store().delete_process(id).await;
            }
        }
    }

    async fn heartbeat(&self, status: &ProcessStatus) -> Result<Vec<Process>, StoreError> {
        let store = self.bus.store();
        store.heartbeat(self.id, &self.description, status).await?;
        store.processes().await
    }

    fn conflict(&self, processes: &[Process]) -> Option<BrokerConflict> {
        conflict::find(self.bus.service(), &self.description.targets, processes)
    }
}

/// Whether operators would see other problems or other running messages.
fn differ(new: &ProcessStatus, old: &ProcessStatus) -> bool {
    let problems = new.problems.iter().map(Problem::identity);
    new.running != old.running || problems.ne(old.problems.iter().map(Problem::identity))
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
