//! Reads the state of a service in all of its processes, from the tables and from the broker.

use std::{error::Error, time::Duration};

use outbox_core::{
    Problem, ProblemKind,
    broker::{BrokerInfo, ConsumerProgress},
    error::{StoreError, StoreErrorKind},
    internal::{Chain, loss, rough},
    periods::Periods,
    store::{
        Backlog, Component, ConsumerDescription, Loss, Process, QueueStore, RuntimeStore, Store,
    },
};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::{
    AuditEntry,
    error::AdminError,
    handle::{Admin, current},
    messages::drop_stale,
    sql::{
        self,
        obstacles::DatabaseObstacles,
        retrying::{RetryOrder, RetryingMessage},
    },
};
use crate::queue::blocked::ListScope;

/// The number of retrying messages that an overview reads. It reads the messages with the most recent failures.
const RETRYING: u32 = 1000;

/// If reading an overview takes this long, a second query checks whether a lock in the database blocks the reads.
const SLOW: Duration = Duration::from_secs(3);
/// The time after which a person is told that the database does not answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// The state of a service. Created with [`Admin::overview`].
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Overview {
    /// The service's name.
    pub service: String,
    /// The service's [environment](crate::BusBuilder::environment), or else its namespace in the broker.
    pub environment: Option<String>,
    /// The broker that the service's consumers read from, as the runtimes have recorded it. `None` if no runtime has
    /// run.
    pub broker: Option<BrokerInfo>,
    /// The service's outboxes, beginning with the target of the bus. Incomplete if the database does not answer, or a
    /// table is locked.
    pub targets: Vec<TargetOverview>,
    /// The service's consumers, sorted by name.
    pub consumers: Vec<ConsumerOverview>,
    /// The number of the consumers' dead letters. `None` if they could not be counted.
    pub dead_messages: Option<u64>,
    /// The service's processes, including the ones that have ended in the last hour.
    #[serde(skip)]
    pub processes: Vec<Process>,
    /// The problems, a cause before its consequences. If all are [notices](Problem::is_notice), no action is needed.
    pub problems: Vec<Problem>,
    /// The problems of single relays and consumers that one entry of `problems` stands for.
    #[serde(skip)]
    pub(crate) consequences: Vec<Problem>,
    /// Whether the broker has listed its consumers. If not, a consumer that `consumers` lacks can still exist.
    #[serde(skip)]
    pub(crate) has_read_backlogs: bool,
}

/// The state of an outbox.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct TargetOverview {
    /// The target's name.
    pub name: String,
    /// The broker that the target's events go to, as the service's runtimes have recorded it.
    pub broker: Option<BrokerInfo>,
    /// The numbers of waiting and held events, and the process that leads the target's relay.
    pub backlog: Backlog,
    /// The audit entry that has paused the target's relay. `None` if the relay is not paused.
    pub paused: Option<AuditEntry>,
}

/// The state of a consumer.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct ConsumerOverview {
    /// The consumer's name.
    pub name: String,
    /// The consumer's backlog. `None` if the backlog is unknown.
    pub progress: Option<ConsumerProgress>,
    /// The consumer's handlers and limits, as its latest process describes them.
    pub description: Option<ConsumerDescription>,
    /// The number of live processes that run the consumer.
    pub processes: usize,
    /// The number of the consumer's messages among the 1,000 latest retrying messages of the service.
    pub retrying: u64,
    /// The audit entry that has paused the consumer. `None` if the consumer is not paused.
    pub paused: Option<AuditEntry>,
}

impl ConsumerOverview {
    pub(super) fn tolerates_failures(&self) -> bool {
        let description = self.description.as_ref();
        description.is_some_and(|description| description.tolerates_failures)
    }

    /// Returns whether more messages can be pending than [`progress`](Self::progress) says. Messages that wait for their
    /// key or tenant are counted only up to [`Backlog::COUNT_LIMIT`].
    #[must_use]
    pub fn is_backlog_capped(&self) -> bool {
        let has_chains = self
            .description
            .as_ref()
            .is_some_and(ConsumerDescription::has_chains);
        let count = self.progress.as_ref().map_or(0, |progress| {
            progress.pending + progress.ack_pending + progress.blocked_keys
        });
        has_chains && count >= Backlog::COUNT_LIMIT
    }

    /// Returns whether the consumer's handled messages leave inbox rows. [`Admin::activity`] counts only such messages.
    /// Returns `true` if no process has described the consumer.
    #[must_use]
    pub fn has_inbox(&self) -> bool {
        let description = self.description.as_ref();
        description.is_none_or(|description| !description.without_inbox)
    }
}

impl Overview {
    /// Returns the consumer of this name.
    #[must_use]
    pub fn consumer(&self, name: &str) -> Option<&ConsumerOverview> {
        self.consumers.iter().find(|consumer| consumer.name == name)
    }

    /// Returns the problems of a consumer or a relay, the most urgent first. If no process of the service runs,
    /// [`problems`](Self::problems) has one entry for that, and this method returns what it means for `component`.
    pub fn problems_of<'a>(
        &'a self,
        component: &'a Component,
    ) -> impl Iterator<Item = &'a Problem> {
        let problems = self.consequences.iter().chain(&self.problems);
        problems.filter(move |problem| problem.component().as_ref() == Some(component))
    }

    /// Returns the consumer of this name. A missing consumer is first inserted, at the position that keeps the list
    /// sorted by name.
    fn consumer_entry(&mut self, name: &str) -> &mut ConsumerOverview {
        let found = self
            .consumers
            .binary_search_by(|consumer| consumer.name.as_str().cmp(name));
        let index = found.unwrap_or_else(|index| {
            let consumer = ConsumerOverview {
                name: name.to_owned(),
                ..ConsumerOverview::default()
            };
            self.consumers.insert(index, consumer);
            index
        });
        &mut self.consumers[index]
    }

    /// Sets the broker and the environment from the latest process that has recorded them.
    fn set_deployment(&mut self, processes: &[Process]) {
        let descriptions = || current(processes).rev().map(|process| &process.description);
        self.broker = descriptions()
            .find_map(|description| Some(description.targets.first()?.broker.clone()));
        let recorded = descriptions().find_map(|description| description.environment.clone());
        let namespace = self
            .broker
            .as_ref()
            // The broker's namespace, such as `staging`, is the fallback for the environment's name. RabbitMQ and Kafka
            // are excluded, because their namespace is an exchange or a list of topics.
            .filter(|broker| !broker.is_source)
            .and_then(|broker| broker.namespace.clone());
        self.environment = self.environment.take().or(recorded).or(namespace);
    }

    /// Adds the consumers that `processes` describe, and the consumers that are paused.
    fn add_consumers(&mut self, processes: &[Process], pauses: Vec<AuditEntry>) {
        for process in processes {
            for description in &process.description.consumers {
                let consumer = self.consumer_entry(&description.name);
                consumer.description = Some(description.clone());
                if process.is_live() {
                    consumer.processes += 1;
                }
            }
        }
        for entry in pauses {
            if let Some(Component::Consumer(name)) = Component::parse(&entry.subject) {
                self.consumer_entry(&name).paused = Some(entry);
            }
        }
    }

    /// Adds a problem for each consumer that a process runs, and that the broker does not list.
    fn report_unlisted_consumers(&mut self) {
        for consumer in &self.consumers {
            if consumer.progress.is_some() || consumer.processes == 0 {
                continue;
            }
            let problem = Problem::unknown(
                &format!("consumer `{}`", consumer.name),
                "a process runs it, but the broker does not list it",
            );
            // A process that has just started may not have created the consumer in the broker yet.
            let is_starting = self
                .processes
                .iter()
                .filter(|process| process.is_live() && process.consumer(&consumer.name).is_some())
                .all(|process| {
                    process.started_at.elapsed().unwrap_or_default() < Periods::current().failing
                });
            self.problems.push(problem.notice_if(is_starting));
        }
    }
}

impl Admin {
    /// Reads the state of the service, and searches for problems. A part that cannot be read is reported as a problem,
    /// too.
    ///
    /// This takes about ten statements, and with NATS some requests per stream and consumer. A large backlog does not
    /// slow it down, so you can call it every few seconds.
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
                    other => Problem::unknown("the consumers", &Chain(&other).to_string()),
                });
            }
            let losses = losses.iter().filter_map(loss::problem);
            overview.problems.extend(losses);
            let found = self.find_problems(&mut overview, &retrying).await?;
            overview.problems.extend(found);
            // This query looks for locks in the server's system views. A proxy or another kind of server can lack these
            // views, so an error is ignored. The other problems still show the effects of a lock.
            Ok::<_, StoreError>(sql::obstacles::find(self.store()).await.unwrap_or_default())
        };
        let obstacles = tokio::select! {
            read = read => read,
            obstacles = self.until_reads_are_blocked() => Ok(obstacles),
        };
        match obstacles {
            Ok(obstacles) => {
                if obstacles.read_only {
                    overview.doubt_missing_processes();
                }
                let found = obstacles.problems(&overview.problems);
                overview.problems.extend(found);
            }
            Err(error) => overview.problems.push(unreadable(&error)),
        }
        // Ranking removes the duplicates, which must not count as further problems of an outage.
        overview.problems = Problem::rank(overview.problems);
        overview.merge_missing_processes();
        overview.problems = Problem::rank(overview.problems);
        overview
    }

    /// Asks the database again and again, and returns only when it has not answered for some seconds. A pool tries for half a
    /// minute to connect, and a person should not wait that long.
    #[doc(hidden)]
    pub async fn until_unreachable(&self) -> Problem {
        loop {
            sleep(Duration::from_millis(500)).await;
            if timeout(PATIENCE, self.store().current_time())
                .await
                .is_err()
            {
                let error = format!("it has not answered for {}", rough(PATIENCE));
                return Problem::new(ProblemKind::Database, "the database cannot be read")
                    .with_error(&*error);
            }
        }
    }

    /// Polls the database, and returns only when a lock blocks the reads of outbox's tables. The overview runs this
    /// beside its reads. Without this check, the lock would delay the overview until the statement's time-out, and then
    /// look like an outage.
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

    /// Fills `overview` with what the tables show. Returns the latest retrying messages.
    async fn read_database(
        &self,
        overview: &mut Overview,
    ) -> Result<Vec<RetryingMessage>, StoreError> {
        let store = self.store();
        store.check_schema().await?;
        let processes = self.own_processes().await?;
        let pauses = store.pause_entries().await?;
        overview.dead_messages = Some(store.dead_letter_count().await?);
        overview.set_deployment(&processes);

        let broker_of = |name: &str| {
            current(&processes)
                .rev()
                .flat_map(|process| &process.description.targets)
                .find(|target| target.name == name)
                .map(|target| target.broker.clone())
        };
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
        overview.add_consumers(&processes, pauses);
        overview.processes = processes;
        sql::retrying::list(store, ListScope::All, RetryOrder::LatestFailure, RETRYING).await
    }

    /// Adds the backlog of each consumer to `overview`, adds new losses to `losses`, and removes the messages that the
    /// broker no longer has from `retrying`.
    async fn read_broker(
        &self,
        overview: &mut Overview,
        retrying: &mut Vec<RetryingMessage>,
        losses: &mut [Loss],
    ) -> Result<(), AdminError> {
        self.compare_broker(&overview.processes)?;
        let mut progress = self.store().consumers(&self.broker).await?;
        let recorded = crate::service_record::subscriptions::read(self.store()).await?;
        for consumer in &mut progress {
            for subject in &consumer.subjects {
                let partners = recorded.partners(&consumer.name, subject);
                consumer
                    .shared
                    .extend(partners.map(|partner| (subject.clone(), partner.consumer.clone())));
            }
        }
        for stored in losses {
            self.update_loss(stored, &progress, &overview.processes)
                .await?;
        }
        drop_stale(retrying, &progress);
        for progress in progress {
            let consumer = overview.consumer_entry(&progress.name);
            consumer.retrying = retrying
                .iter()
                .filter(|message| message.consumer == progress.name)
                .count() as u64;
            consumer.progress = Some(progress);
        }
        overview.has_read_backlogs = true;
        overview.report_unlisted_consumers();
        Ok(())
    }
}

/// Turns the error of a failed read into a problem that blames either the database or the broker. A broker whose queues
/// are in the database wraps the database's errors, so the whole chain of sources is searched for a [`StoreError`].
fn unreadable(error: &(dyn Error + 'static)) -> Problem {
    let store_error = std::iter::successors(Some(error), |&cause| cause.source())
        .find_map(|cause| cause.downcast_ref::<StoreError>());
    let problem = match store_error.map(StoreError::kind) {
        Some(StoreErrorKind::Schema) => Problem::new(
            ProblemKind::Schema,
            "the tables are missing or have another version",
        ),
        Some(_) => Problem::new(ProblemKind::Database, "the database cannot be read"),
        None => Problem::new(ProblemKind::Broker, "the broker cannot be read"),
    };
    problem.with_error(&*Chain(error).to_string())
}
