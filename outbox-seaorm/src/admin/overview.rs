//! The state of a service in all of its processes.

use std::time::{Duration, SystemTime};

use outbox_core::{
    Problem,
    broker::{BrokerErrorKind, BrokerInfo, ConsumerProgress},
    error::{StoreError, StoreErrorKind},
    internal::{Chain, one_line},
    store::{Backlog, Component, ConsumerDescription, Process, QueueStore, RuntimeStore, Store},
};
use serde::Serialize;
use tokio::time::sleep;

use super::{
    AuditEntry,
    error::AdminError,
    handle::{Admin, current},
    messages::drop_stale,
    sql::{self, obstacles::DatabaseObstacles, retrying::RetryingMessage},
};

/// How many of the latest retrying messages an overview reads.
const RETRYING: u32 = 1000;

/// After this time without a result, an overview looks for locks.
const SLOW: Duration = Duration::from_secs(3);

/// The state of a service. Created with [`Admin::overview`].
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Overview {
    /// The service's name.
    pub service: String,
    /// Its [environment](crate::BusBuilder::environment), or else its namespace.
    pub environment: Option<String>,
    /// The broker that its consumers read from, as its runtimes have recorded it. `None` if none has run.
    pub broker: Option<BrokerInfo>,
    /// Its outboxes, that of the bus first. Incomplete if the database does not answer, or a table is locked.
    pub targets: Vec<TargetOverview>,
    /// Its consumers, by name.
    pub consumers: Vec<ConsumerOverview>,
    /// The number of messages that consumers could not handle. `None` if that is unknown.
    pub dead_messages: Option<u64>,
    /// Its processes, including those that have ended in the last hour.
    #[serde(skip)]
    pub processes: Vec<Process>,
    /// The problems, the most urgent first. If this is empty, everything could be read, and all is well.
    pub problems: Vec<Problem>,
}

/// The state of an outbox.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct TargetOverview {
    /// The target's name.
    pub name: String,
    /// The broker that its events go to, as the service's runtimes have recorded it.
    pub broker: Option<BrokerInfo>,
    /// The events that wait, and the leader.
    pub backlog: Backlog,
    /// The pause of its relay.
    pub paused: Option<AuditEntry>,
}

/// The state of a consumer.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct ConsumerOverview {
    /// Its name.
    pub name: String,
    /// Its backlog. `None` if that is unknown.
    pub progress: Option<ConsumerProgress>,
    /// Its handlers and limits in its latest process.
    pub description: Option<ConsumerDescription>,
    /// The number of live processes that run it.
    pub processes: usize,
    /// Its messages among the 1,000 latest retrying messages of the service.
    pub retrying: u64,
    /// Its pause.
    pub paused: Option<AuditEntry>,
}

impl Overview {
    /// The consumer of this name.
    #[must_use]
    pub fn consumer(&self, name: &str) -> Option<&ConsumerOverview> {
        self.consumers.iter().find(|consumer| consumer.name == name)
    }

    /// The problems of a consumer or a relay, the most urgent first.
    pub fn problems_of<'a>(
        &'a self,
        component: &'a Component,
    ) -> impl Iterator<Item = &'a Problem> {
        let problems = self.problems.iter();
        problems.filter(move |problem| problem.component().as_ref() == Some(component))
    }

    fn consumer_entry(&mut self, name: &str) -> &mut ConsumerOverview {
        let place = self
            .consumers
            .binary_search_by(|it| it.name.as_str().cmp(name));
        let place = place.unwrap_or_else(|place| {
            let name = name.to_owned();
            self.consumers.insert(
                place,
                ConsumerOverview {
                    name,
                    ..ConsumerOverview::default()
                },
            );
            place
        });
        &mut self.consumers[place]
    }
}

impl Admin {
    /// Reads the state of the service, and looks for problems. What cannot be read is a problem, too.
    ///
    /// This takes about ten statements, and with NATS some requests per stream and consumer. A large backlog does not slow it
    /// down, so you can call it every few seconds.
    pub async fn overview(&self) -> Overview {
        let mut overview = Overview {
            service: self.bus.service().to_owned(),
            environment: self.bus.0.environment().map(str::to_owned),
            ..Overview::default()
        };
        let read = async {
            let mut retrying = self.read_database(&mut overview).await?;
            self.read_broker(&mut overview, &mut retrying).await;
            self.find_problems(&mut overview, &retrying).await?;
            // A proxy or another server can lack the views. The other problems still show the effects.
            Ok::<_, StoreError>(sql::obstacles::find(self.store()).await.unwrap_or_default())
        };
        let obstacles = tokio::select! {
            read = read => read,
            obstacles = self.until_reads_are_blocked() => Ok(obstacles),
        };
        match obstacles {
            Ok(DatabaseObstacles { read_only, lock }) => {
                let has_trouble = overview.problems.iter().any(can_follow_from_a_lock);
                let lock = lock.filter(|lock| has_trouble || !lock.in_application);
                overview
                    .problems
                    .extend(read_only.then_some(Problem::DatabaseReadOnly));
                overview
                    .problems
                    .extend(lock.map(|lock| Problem::DatabaseLocked {
                        holder: one_line(&lock.holder, 300),
                        in_application: lock.in_application,
                        table: lock.table.map(|table| one_line(&table, 100)),
                        since: SystemTime::now().checked_sub(lock.waited),
                    }));
            }
            Err(cause) => {
                let error = Chain(&cause).to_string();
                overview.problems.push(match cause.kind() {
                    StoreErrorKind::Schema => Problem::Schema { error },
                    _ => Problem::Database { error },
                });
            }
        }
        overview.problems.sort();
        overview
    }

    /// A lock on a table would delay the overview until the statement's time-out, and then look like an outage.
    async fn until_reads_are_blocked(&self) -> DatabaseObstacles {
        loop {
            sleep(SLOW).await;
            if let Ok(obstacles) = sql::obstacles::find(self.store()).await
                && obstacles
                    .lock
                    .as_ref()
                    .is_some_and(|lock| lock.blocks_reads)
            {
                return obstacles;
            }
        }
    }

    async fn read_database(
        &self,
        overview: &mut Overview,
    ) -> Result<Vec<RetryingMessage>, StoreError> {
        let store = self.store();
        store.check_schema().await?;
        let processes = self.own_processes().await?;
        let pauses = store.pause_entries().await?;
        overview.dead_messages = Some(store.dead_letter_count().await?);
        let described = || {
            current(&processes)
                .rev()
                .map(|process| &process.description)
        };
        let broker_of = |name: &str| {
            let mut targets = described().flat_map(|it| &it.targets);
            targets
                .find(|target| target.name == name)
                .map(|target| target.broker.clone())
        };
        overview.broker = described().find_map(|it| Some(it.targets.first()?.broker.clone()));
        let recorded = described().find_map(|it| it.environment.clone());
        let namespace = overview
            .broker
            .as_ref()
            // An exchange or a list of topics does not name an environment.
            .filter(|broker| !broker.is_source)
            .and_then(|broker| broker.namespace.clone());
        overview.environment = overview.environment.take().or(recorded).or(namespace);

        let mut names = store.targets();
        names.sort_by_key(|name| name != self.bus.target());
        for name in names {
            let subject = Component::Relay(name.clone()).to_string();
            overview.targets.push(TargetOverview {
                broker: broker_of(&name),
                backlog: store.backlog(&name).await?,
                paused: pauses
                    .iter()
                    .find(|entry| entry.subject == subject)
                    .cloned(),
                name,
            });
        }
        for process in &processes {
            for description in &process.description.consumers {
                let consumer = overview.consumer_entry(&description.name);
                consumer.description = Some(description.clone());
                consumer.processes += usize::from(process.is_live());
            }
        }
        for entry in pauses {
            if let Some(Component::Consumer(name)) = Component::parse(&entry.subject) {
                overview.consumer_entry(&name).paused = Some(entry);
            }
        }
        overview.processes = processes;
        sql::retrying::list(store, None, RETRYING).await
    }

    async fn read_broker(&self, overview: &mut Overview, retrying: &mut Vec<RetryingMessage>) {
        let unknown = |what: &str, error: &AdminError| Problem::Unknown {
            what: what.to_owned(),
            error: match error {
                AdminError::Broker(error) => Chain(error).to_string(),
                other => other.to_string(),
            },
        };
        if let Err(error) = self.compare_broker(&overview.processes) {
            return overview.problems.push(unknown("the consumers", &error));
        }
        let progress = match self.store().consumers(&self.broker).await {
            Ok(progress) => progress,
            Err(error) if error.kind() == BrokerErrorKind::Unavailable => {
                return overview.problems.push(Problem::Broker {
                    error: Chain(&error).to_string(),
                });
            }
            Err(error) => {
                return overview
                    .problems
                    .push(unknown("the consumers", &error.into()));
            }
        };
        drop_stale(retrying, &progress);
        for progress in progress {
            let consumer = overview.consumer_entry(&progress.name);
            consumer.retrying = retrying
                .iter()
                .filter(|it| it.consumer == progress.name)
                .count() as u64;
            consumer.progress = Some(progress);
        }
        for consumer in &overview.consumers {
            if consumer.progress.is_none() && consumer.processes > 0 {
                overview.problems.push(Problem::Unknown {
                    what: format!("consumer `{}`", consumer.name),
                    error: "a process runs it, but the broker does not list it. The process is starting, creates a deleted consumer again, or uses another server"
                        .to_owned(),
                });
            }
        }
    }
}

/// Whether a handler that waits for a lock can cause `problem`.
const fn can_follow_from_a_lock(problem: &Problem) -> bool {
    use Problem as P;
    matches!(
        problem,
        P::HandlerSlow { .. }
            | P::ConsumerFailing { .. }
            | P::MessagesRetrying { .. }
            | P::ConsumerLag { .. }
    )
}
