//! This module starts the periodic jobs of a runtime, which observe the database and the broker, and prune old rows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, TryFutureExt, future::join_all};
use tokio::time::{sleep, timeout};

use super::{
    backlog::BacklogWatch,
    cancellations,
    consumer_watch::ConsumerWatch,
    dead_letters::DeadLetterWatch,
    periodic::{PeriodicJobs, is_outage},
    second_database,
    service_watch::{ReadServiceState, ServiceWatch},
};
use crate::{
    Health,
    broker::{Broker, BrokerError, ConsumerSpec},
    bus::Bus,
    copy_check::CopyCheck,
    error::BoxError,
    pauses::Pauses,
    periods::Periods,
    position::{PositionKeeper, baseline::Baseline},
    problem::Problem,
    store::{ConsumerDescription, HandlerDescription, PruneProgress, RuntimeStore, SagaRows},
};

const BROKER_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest time between two rounds of comparisons.
const COMPARE_PAUSE: Duration = Duration::from_secs(1);
const COUNT_SAGAS_EVERY: Duration = Duration::from_secs(60);
const PRUNE_EVERY: Duration = Duration::from_secs(60);
/// The number of rows that one statement deletes. Small steps keep locks short, so that the handlers' own writes to the
/// inbox are not delayed.
const PRUNE_ROWS: u32 = 1000;
/// The pause between two statements that delete rows.
const PRUNE_PAUSE: Duration = Duration::from_millis(100);
/// The largest expected difference between the clocks of broker and database.
const CLOCK_SKEW: Duration = Duration::from_secs(600);

/// The values that the periodic jobs share.
#[derive(Clone)]
pub(super) struct Maintenance<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) broker: Broker,
    pub(super) health: Health,
    pub(super) pauses: Pauses,
    pub(super) positions: PositionKeeper<S>,
    /// The check of the consumers' broker.
    pub(super) copy_check: CopyCheck<S>,
    /// The checks of all brokers that the runtime uses.
    pub(super) copy_checks: Vec<CopyCheck<S>>,
    /// Whether the last poll has found cancellations or checkpoints.
    pub(super) has_jobs: Arc<AtomicBool>,
    pub(super) read_service_state: ReadServiceState<S>,
    /// The consumers that have an inbox.
    pub(super) with_inbox: Vec<ConsumerSpec>,
    /// The consumers that the broker remembers across restarts. The others run on every instance.
    pub(super) durable: Vec<ConsumerSpec>,
    /// The descriptions of the durable consumers.
    pub(super) described: Vec<ConsumerDescription>,
    pub(super) sagas: SagaRows,
    /// The time for which the inbox remembers a message. Ended sagas and requests are kept for as long.
    pub(super) retention: Duration,
}

impl<S: RuntimeStore> Maintenance<S> {
    /// Starts all periodic jobs.
    pub(super) fn start(self, mut jobs: PeriodicJobs<'_>) {
        self.start_watches(&mut jobs);
        self.start_measurements(&mut jobs);
        self.start_checks(&mut jobs);
        self.start_cleanup(&mut jobs);
    }

    /// Starts the jobs that observe backlogs, losses, pauses and dead letters.
    fn start_watches(&self, jobs: &mut PeriodicJobs<'_>) {
        let periods = Periods::current();
        let backlog = BacklogWatch {
            bus: self.bus.clone(),
            health: self.health.clone(),
            pauses: self.pauses.clone(),
            period: periods.outbox_backlog,
            tick: 0,
        };
        jobs.add("measuring the backlog", backlog.period, backlog, |watch| {
            watch.tick().boxed()
        });
        let consumers = ConsumerWatch {
            bus: self.bus.clone(),
            broker: self.broker.clone(),
            health: self.health.clone(),
            positions: self.positions.clone(),
            own: self.durable.clone(),
            waiting_since: Default::default(),
            previously_read: Vec::new(),
            has_logged_subjects: false,
            wrong_subjects: Default::default(),
        };
        jobs.add(
            "watching the consumers",
            periods.consumer_watch,
            consumers,
            |watch| watch.tick().boxed(),
        );
        if matches!(self.broker, Broker::Direct(_)) && !self.durable.is_empty() {
            jobs.add(
                "comparing the streams with the database",
                COMPARE_PAUSE,
                self.positions.clone(),
                |positions| positions.compare_due().boxed(),
            );
        }
        jobs.add(
            "looking for what is paused",
            periods.operator_requests,
            self.clone(),
            |job| job.poll_operator_state().boxed(),
        );
        let dead_letters = DeadLetterWatch {
            bus: self.bus.clone(),
            health: self.health.clone(),
            consumers: self.described.clone(),
            retention: self.retention,
            last_search: None,
            unsearched_sagas: Some(self.sagas.clone()),
        };
        jobs.add(
            "counting the dead letters",
            periods.dead_letter_count,
            dead_letters,
            |watch| watch.tick().boxed(),
        );
    }

    /// Starts the jobs that serve only the metrics.
    fn start_measurements(&self, jobs: &mut PeriodicJobs<'_>) {
        if !cfg!(feature = "metrics") {
            return;
        }
        let service = ServiceWatch {
            bus: self.bus.clone(),
            broker: self.broker.clone(),
            health: self.health.clone(),
            read: self.read_service_state,
            measured: Vec::new(),
        };
        jobs.add(
            "watching the service",
            Periods::current().service_watch,
            service,
            |watch| watch.tick().boxed(),
        );
        if !self.sagas.sagas.is_empty() {
            jobs.add(
                "counting the open sagas",
                COUNT_SAGAS_EVERY,
                self.clone(),
                |job| job.measure_sagas().boxed(),
            );
        }
    }

    /// Starts the jobs that check the database.
    fn start_checks(&self, jobs: &mut PeriodicJobs<'_>) {
        jobs.add(
            "checking the database's settings",
            Periods::current().settings_check,
            self.clone(),
            |job| job.check_settings().boxed(),
        );
        for (index, check) in self.copy_checks.iter().enumerate() {
            jobs.tasks.spawn(second_database::watch(
                check.clone(),
                self.health.clone(),
                self.pauses.clone(),
                self.positions.clone(),
                format!("copies {index}"),
            ));
        }
    }

    /// Starts the jobs that delete old rows, and the job that keeps the DLQ up to date.
    fn start_cleanup(self, jobs: &mut PeriodicJobs<'_>) {
        jobs.add("deleting old messages", PRUNE_EVERY, self.clone(), |job| {
            job.bus.store().prune_messages().err_into().boxed()
        });
        jobs.add(
            "pruning the audit log",
            Duration::from_hours(1),
            self.clone(),
            |job| job.bus.store().prune_history().err_into().boxed(),
        );
        // A runtime without consumers needs no permission for the DLQ.
        if !self.durable.is_empty() {
            jobs.add(
                "updating the DLQ",
                Periods::current().dead_letter_count,
                self.clone(),
                |job| job.update_dlq().boxed(),
            );
        }
        if !self.with_inbox.is_empty() || self.sagas.has_requests {
            jobs.add(
                "pruning the inbox",
                PRUNE_EVERY,
                (self, PruneProgress::default()),
                |(job, pruned)| job.prune_inbox(pruned).boxed(),
            );
        }
    }

    /// Reads which components the operators have paused, and wakes the components whose pause has changed.
    async fn poll_operator_state(&self) -> Result<(), BoxError> {
        let store = self.bus.store();
        self.health.set_found("notices", store.notices());
        let state = store.operator_state().await?;
        self.pauses.replace(state.pauses);
        self.has_jobs.store(state.has_jobs, Ordering::Relaxed);
        if state.has_jobs {
            cancellations::carry_out(store, &self.broker, &self.health, &self.with_inbox).await?;
        }
        Ok(())
    }

    /// Reports wrong settings of the database. They can change while the runtime runs.
    async fn check_settings(&self) -> Result<(), BoxError> {
        let error = self.bus.store().check_settings().await?;
        self.health.set_found(
            "settings",
            error.map(|error| Problem::setting("database", &error)),
        );
        Ok(())
    }

    async fn update_dlq(&self) -> Result<(), BoxError> {
        self.copy_check.admit().await?;
        Ok(self.bus.store().update_copies(&self.broker).await?)
    }

    /// Deletes inbox rows and attempts of this runtime's consumers beyond their retention, in small steps. Rows of messages
    /// that the broker may still deliver stay.
    ///
    /// The retention of sagas counts from the oldest message that waits. So that message finds its saga as if it had
    /// been handled at once.
    async fn prune_inbox(&self, pruned: &mut PruneProgress) -> Result<(), BoxError> {
        let store = self.bus.store();
        // An inbox row shows that a checkpoint is no longer needed, so the checkpoints are pruned first.
        if self.has_jobs.load(Ordering::Relaxed) {
            store.prune_jobs(&self.broker, self.retention).await?;
        }
        let specs = &self.with_inbox;
        let subscriptions = store.subscriptions().await?;
        let inboxes = specs
            .iter()
            .flat_map(|spec| subscriptions.inboxes(&spec.name));
        let consumers = Vec::from_iter(inboxes.map(str::to_owned));
        let waited = match oldest_waiting(store, &self.broker, specs, self.retention).await {
            // Without the age of the oldest unsettled message, no row is safe to delete. The job does not report a
            // failure: the age is normally unknown while a consumer is paused, and the consumers already report a real
            // outage.
            Err(error) if is_outage(&error) => return Ok(()),
            waited => waited?.map(|waited| waited + CLOCK_SKEW),
        };
        // The rows of an inbox serve each consumer that has it, also one that no process runs since a move.
        let sharing = subscriptions
            .current()
            .filter(|entry| consumers.contains(&entry.inbox));
        let sharing = Vec::from_iter(sharing.map(|entry| &entry.consumer));
        let needed = match self.oldest_needed(&sharing).await {
            Err(error) if is_outage(&error) => return Ok(()),
            needed => needed?,
        };
        let age = self.retention.max(waited.max(needed).unwrap_or_default());

        pruned.complete = consumers.is_empty();
        while !pruned.complete {
            let before = pruned.rows;
            store.prune(&consumers, age, PRUNE_ROWS, pruned).await?;
            if pruned.rows > before {
                sleep(PRUNE_PAUSE).await;
            }
        }
        let waited = waited.max(self.oldest_for_sagas_elsewhere().await?);
        let age = self.retention.saturating_add(waited.unwrap_or_default());
        Ok(store.prune_sagas(&self.sagas, age).await?)
    }

    /// Returns the age of the oldest message that one of `consumers` reads after a return to its position, or that waits
    /// for one of them in another runtime.
    async fn oldest_needed(&self, consumers: &[&String]) -> Result<Option<Duration>, BoxError> {
        let store = self.bus.store();
        let mut oldest = None;
        if matches!(self.broker, Broker::Direct(_)) {
            let rows = store.losses().await?;
            let own = rows.iter().filter(|row| consumers.contains(&&row.consumer));
            oldest = own
                .filter_map(|row| Baseline::of(Some(row)).position().reach(CLOCK_SKEW))
                .max();
        }
        let is_elsewhere = |name: &String| self.durable.iter().all(|spec| spec.name != *name);
        if consumers.iter().any(|name| is_elsewhere(name)) {
            let backlogs = within_timeout(store.known_consumers(&self.broker)).await?;
            for backlog in backlogs
                .iter()
                .filter(|backlog| consumers.contains(&&backlog.name) && is_elsewhere(&backlog.name))
            {
                // RabbitMQ and Kafka do not report the age of a backlog.
                if backlog.pending > 0 && matches!(self.broker, Broker::Source(_)) {
                    return Err(BrokerError::unavailable("the age of a backlog is unknown").into());
                }
                oldest = oldest.max(backlog.oldest.map(|age| age + CLOCK_SKEW));
            }
        }
        Ok(oldest)
    }

    /// Returns the age of the oldest message that waits for one of this runtime's sagas, in a consumer that only other
    /// runtimes of the service have.
    async fn oldest_for_sagas_elsewhere(&self) -> Result<Option<Duration>, BoxError> {
        if self.sagas.sagas.is_empty() {
            return Ok(None);
        }
        let store = self.bus.store();
        let processes = store.processes().await?;
        let takes_saga = |handler: &HandlerDescription| {
            let saga = handler.saga.as_deref();
            saga.is_some_and(|saga| self.sagas.sagas.contains_key(saga))
        };
        let others: Vec<_> = processes
            .iter()
            .filter(|process| process.service == self.bus.service())
            .flat_map(|process| &process.description.consumers)
            .filter(|consumer| consumer.handlers.iter().any(takes_saga))
            .map(|consumer| &consumer.name)
            .filter(|name| !self.sagas.consumers.contains(name))
            .collect();
        if others.is_empty() {
            return Ok(None);
        }
        let backlogs = within_timeout(store.known_consumers(&self.broker)).await?;
        let ages = backlogs
            .iter()
            .filter(|backlog| others.contains(&&backlog.name))
            .filter_map(|backlog| backlog.oldest);
        Ok(ages.max().map(|age| age + CLOCK_SKEW))
    }

    /// Sets the gauges of this runtime's sagas.
    async fn measure_sagas(&self) -> Result<(), BoxError> {
        if !self.bus.metrics().are_recorded() {
            return Ok(());
        }
        let open = self.bus.store().open_sagas().await?;
        for name in self.sagas.sagas.keys() {
            match open.iter().find(|open| open.name == *name) {
                Some(open) => self.bus.metrics().open_sagas(name, open.count, open.oldest),
                None => self.bus.metrics().open_sagas(name, 0, Duration::ZERO),
            }
        }
        Ok(())
    }
}

/// Waits for the broker's answer, at most for `BROKER_TIMEOUT`.
async fn within_timeout<T>(
    request: impl Future<Output = Result<T, BrokerError>>,
) -> Result<T, BoxError> {
    Ok(timeout(BROKER_TIMEOUT, request).await??)
}

/// Returns the age of the oldest message that is not settled. Logs each consumer with a message older than `retention`.
async fn oldest_waiting(
    store: &impl RuntimeStore,
    broker: &Broker,
    specs: &[ConsumerSpec],
    retention: Duration,
) -> Result<Option<Duration>, BoxError> {
    // The requests run concurrently, so that the queues in the database can answer them with one statement.
    let requests: Vec<_> = specs
        .iter()
        .map(|spec| within_timeout(store.oldest_unsettled(broker, spec)))
        .collect();
    let ages = join_all(requests).await;
    let mut oldest = None;
    for (spec, age) in specs.iter().zip(ages) {
        let Some(age) = age? else { continue };
        if age > retention {
            tracing::info!(
                consumer = spec.name,
                ?age,
                ?retention,
                "a message that the consumer has not acknowledged is older than the inbox's retention; the inbox \
                 keeps all rows that are younger than the message"
            );
        }
        oldest = oldest.max(Some(age));
    }
    Ok(oldest)
}
