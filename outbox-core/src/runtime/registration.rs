//! A runtime's entry in the database, and the checks against the entries of other runtimes.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::{
    RuntimeError,
    conflict::{self, BrokerConflict},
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
    telemetry::{Chain, OutageLog},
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

    /// Sends heartbeats, and reports the problems that the other entries show.
    pub(super) async fn maintain(self, health: Health) {
        let mut log = OutageLog::new("sending the heartbeat");
        let (mut sent, mut sent_at) = (ProcessStatus::default(), Instant::now());
        loop {
            sleep(SAMPLE_EVERY).await;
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
            let processes = self.heartbeat(&status).await;
            let error = processes.as_ref().err().map(|it| Chain(it).to_string());
            health.set_error("sending the heartbeat", error);
            let processes = match processes {
                Ok(processes) => processes,
                Err(error) => {
                    log.failed("runtime", &error);
                    continue;
                }
            };
            log.worked("runtime");
            health.database().heartbeat_stored();
            sent = status;
            let conflict = self
                .conflict(&processes)
                .map(|it| Problem::setting("broker", &it.to_string()));
            let abandoned =
                rename::abandoned(self.bus.service(), &self.description.consumers, &processes);
            health.set_found("processes", conflict.into_iter().chain(abandoned));
            let own = |process: &&Process| process.service == self.bus.service();
            let own: Vec<_> = processes.iter().filter(own).collect();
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

/// Whether operators would see other problems, other running messages, or a consumer that works again.
fn differ(new: &ProcessStatus, old: &ProcessStatus) -> bool {
    let is_same =
        |(new, old): (&Problem, &Problem)| new.is_same(old) && new.severity() == old.severity();
    new.running != old.running
        || !old.idle.is_subset(&new.idle)
        || new.problems.len() != old.problems.len()
        || !new.problems.iter().zip(&old.problems).all(is_same)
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
