//! The state of a service in all of its processes.

use std::{error::Error, time::Duration};

use outbox_core::{
    Problem, ProblemKind,
    broker::{BrokerInfo, ConsumerProgress},
    error::{StoreError, StoreErrorKind},
    internal::{Chain, loss},
    periods::Periods,
    store::{
        Backlog, Component, ConsumerDescription, Loss, Process, QueueStore, RuntimeStore, Store,
    },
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
    /// The problems, the most urgent first. If all are [notices](Problem::is_notice), no action is needed.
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
            let mut losses = self.store().losses().await?;
            if let Err(error) = self
                .read_broker(&mut overview, &mut retrying, &mut losses)
                .await
            {
                overview.problems.push(match error {
                    AdminError::Broker(error) => unreadable(&error),
                    other => Problem::unknown("the consumers", &other.to_string()),
                });
            }
            let losses = losses.iter().filter_map(loss::problem);
            overview.problems.extend(losses);
            let found = self.find_problems(&mut overview, &retrying).await?;
            overview.problems.extend(found);
            // A proxy or another server can lack the views. The other problems still show the effects.
            Ok::<_, StoreError>(sql::obstacles::find(self.store()).await.unwrap_or_default())
        };
        let obstacles = tokio::select! {
            read = read => read,
            obstacles = self.until_reads_are_blocked() => Ok(obstacles),
        };
        match obstacles {
            Ok(obstacles) => overview
                .problems
                .extend(obstacles.problems(&overview.problems)),
            Err(error) => overview.problems.push(unreadable(&error)),
        }
        overview.problems = Problem::rank(overview.problems);
        overview
    }

    /// A lock on a table would delay the overview until the statement's time-out, and then look like an outage.
    async fn until_reads_are_blocked(&self) -> DatabaseObstacles {
        loop {
            sleep(SLOW).await;
            if let Ok(obstacles) = sql::obstacles::find(self.store()).await
                && obstacles
                    .wait
                    .as_ref()
                    .is_some_and(|wait| wait.blocks_reads)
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

    async fn read_broker(
        &self,
        overview: &mut Overview,
        retrying: &mut Vec<RetryingMessage>,
        losses: &mut [Loss],
    ) -> Result<(), AdminError> {
        self.compare_broker(&overview.processes)?;
        let progress = self.store().consumers(&self.broker).await?;
        for stored in losses {
            self.update_loss(stored, &progress, &overview.processes)
                .await?;
        }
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
                let problem = Problem::unknown(
                    &format!("consumer `{}`", consumer.name),
                    "a process runs it, but the broker does not list it",
                );
                let mut own = overview
                    .processes
                    .iter()
                    .filter(|it| it.is_live() && it.consumer(&consumer.name).is_some());
                let is_starting = own.all(|it| {
                    it.started_at.elapsed().unwrap_or_default() < Periods::current().failing
                });
                overview.problems.push(problem.notice_if(is_starting));
            }
        }

        Ok(())
    }
}

/// Names the server that has failed. The error of a broker can come from its queues in the database.
fn unreadable(error: &(dyn Error + 'static)) -> Problem {
    let of_store = std::iter::successors(Some(error), |&it| it.source())
        .find_map(|it| it.downcast_ref::<StoreError>());
    let problem = match of_store.map(StoreError::kind) {
        Some(StoreErrorKind::Schema) => Problem::new(
            ProblemKind::Schema,
            "the tables are missing or have another version",
        ),
        Some(_) => Problem::new(ProblemKind::Database, "the database cannot be read"),
        None => Problem::new(ProblemKind::Broker, "the broker cannot be read"),
    };
    problem.with_error(&*Chain(error).to_string())
}
