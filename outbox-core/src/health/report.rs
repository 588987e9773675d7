//! This module collects what the parts of a runtime observe, and builds the health report for probes and alerts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{backlog::BacklogMeasurement, gauges::ProblemGauges, operations, samples::Samples};
use crate::{
    calls::BusCalls,
    consumer::{ConsumerStatus, DatabaseWatch, SharedConsumerStatus},
    pauses::PauseState,
    problem::{Debounce, Problem, ProblemKind},
    relay::{PublishedKind, RelayState, RelayStatus, SharedStatus},
    store::{Backlog, Component, ProcessStatus},
    telemetry::{Metrics, describe_metrics, warn_without_recorder},
};

/// How often the gauges follow the health report.
const GAUGES_EVERY: Duration = Duration::from_secs(1);
/// The time after the start of a runtime in which the application can install its recorder without a warning.
const RECORDER_WAIT: Duration = Duration::from_secs(10);

/// A handle that reports the health of a runtime. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Health(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    database: DatabaseWatch,
    calls: Arc<BusCalls>,
    metrics: Metrics,
    state: Mutex<HealthState>,
}

#[derive(Debug, Default)]
struct HealthState {
    running: bool,
    /// The reason why the runtime could not start.
    start_error: Option<String>,
    /// The name of the target that the runtime's bus publishes to.
    target: String,
    relay: Option<SharedStatus>,
    /// The relays of the runtime's other targets.
    targets: BTreeMap<String, SharedStatus>,
    consumers: Vec<SharedConsumerStatus>,
    /// The backlog of each target of the store.
    backlogs: BTreeMap<String, BacklogMeasurement>,
    dead_letters: Option<u64>,
    /// The problems that background tasks have found, per task.
    found: BTreeMap<String, Vec<Problem>>,
    /// The current failure of each background task. `None` means that the task's last run has succeeded.
    failures: BTreeMap<&'static str, Option<Problem>>,
    debounce: Debounce,
    gauges: ProblemGauges,
    samples: Samples,
}

/// The health of a runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthReport {
    /// Whether the runtime runs. `false` before the start, after the start failed, and as soon as a stop begins. `true`
    /// while it waits for its database or broker.
    pub live: bool,
    /// Whether the runtime runs and its database can be reached. A broker outage does not change this, because events
    /// wait in the outbox.
    pub ready: bool,
    /// The problems that this process sees, the most urgent first. Some are only [notices](Problem::is_notice). A dead
    /// letter is listed only if later messages of its ordering key wait for it. The operators' overview has the
    /// problems of all processes.
    pub problems: Vec<Problem>,
    /// The relay, if this runtime has one.
    pub relay: Option<RelayStatus>,
    /// The relays of [other targets](../struct.Runtime.html#method.target), by the names of the targets.
    pub targets: BTreeMap<String, RelayStatus>,
    /// The consumers.
    pub consumers: Vec<ConsumerStatus>,
    /// The events that wait in the outbox, as last counted. The process of the leader counts every few seconds,
    /// the others every half minute. During a database outage, this is the last known value.
    pub backlog: Option<Backlog>,
    /// How long ago [`backlog`](Self::backlog) was counted.
    pub backlog_age: Option<Duration>,
    /// The number of the consumers' dead letters, as counted a few seconds ago.
    pub dead_letters: Option<u64>,
}

impl HealthState {
    /// Returns the problem of a runtime that has not started, could not start, or is stopping.
    fn not_running(&self) -> Option<Problem> {
        if self.running {
            return None;
        }
        let summary = match self.start_error {
            Some(_) => "the runtime could not start",
            None => "the runtime is not running",
        };
        Some(Problem::new(ProblemKind::NoProcess, summary).with_error(self.start_error.as_deref()))
    }
}

impl Health {
    pub(crate) fn new(calls: Arc<BusCalls>, metrics: Metrics) -> Self {
        Self(Arc::new(Inner {
            calls,
            metrics,
            ..Inner::default()
        }))
    }

    /// Returns the current health. This reads memory only, and does not wait for the database or the broker.
    #[must_use]
    pub fn report(&self) -> HealthReport {
        let mut state = self.lock();
        let relay = state.relay.as_ref().map(SharedStatus::get);
        let consumers: Vec<_> = state
            .consumers
            .iter()
            .map(SharedConsumerStatus::get)
            .collect();
        let targets: BTreeMap<_, _> = state
            .targets
            .iter()
            .map(|(name, relay)| (name.clone(), relay.get()))
            .collect();
        let outage = self.0.database.reason();
        let database_works = outage.is_none()
            && relay.iter().all(|relay| relay.store_error.is_none())
            && consumers
                .iter()
                .all(|consumer| consumer.store_error.is_none());

        let mut problems = Vec::from_iter(
            state
                .consumers
                .iter()
                .flat_map(|consumer| consumer.problems()),
        );
        let mut failures = Vec::from_iter(consumers.iter().filter_map(operations::of_consumer));
        // During an outage, all background tasks fail with the same error. Their failures would only repeat the outage.
        if database_works && failures.is_empty() {
            failures.extend(state.failures.values().flatten().cloned());
        }
        failures.extend(outage.map(|why| Problem::failure("the runtime is not ready", &why)));
        for (target, relay) in relay
            .iter()
            .map(|relay| (&state.target, relay))
            .chain(&targets)
        {
            failures.extend(operations::of_relay(target, relay));
            let paused = |by| Problem::paused(Component::Relay(target.clone()), by);
            problems.extend(relay.paused_by.as_deref().map(paused));
        }
        for (target, backlog) in &state.backlogs {
            problems.extend(backlog.problem(target));
        }
        problems.extend(state.debounce.update(Instant::now(), &failures));
        problems.extend(self.0.calls.problems());
        problems.extend(state.found.values().flatten().cloned());
        problems.extend(state.not_running());

        let own = state.backlogs.get(&state.target);
        let live = state.running;
        HealthReport {
            live,
            ready: live && database_works,
            problems: Problem::rank(problems),
            relay,
            targets,
            consumers,
            backlog: own.map(|own| own.backlog.clone()),
            backlog_age: own.map(|own| own.at.elapsed()),
            dead_letters: state.dead_letters,
        }
    }

    /// Records the current backlogs and failures in the statistics per minute, and returns the status that the next
    /// heartbeat writes to the database.
    pub(crate) fn sample(&self) -> ProcessStatus {
        let report = self.report();
        let mut state = self.lock();
        let mut idle = BTreeSet::new();
        let mut last_received = Vec::new();
        let mut handlers = Vec::new();
        for (consumer, shared) in report.consumers.iter().zip(state.consumers.clone()) {
            if shared.is_idle() {
                idle.insert(consumer.name.clone());
            }
            last_received.extend(shared.last_received());
            handlers.extend(shared.samples_of_last_hour());
            // A paused consumer does not count its backlog, so its last count is stale. The periodic job
            // `ConsumerWatch` records the backlog of such a consumer instead.
            let backlog = consumer.backlog.filter(|_| !consumer.paused);
            let pending = backlog.map_or(0, |backlog| backlog.pending + backlog.ack_pending);
            state.samples.record_backlog(Some(&consumer.name), pending);
            state.samples.record_totals(&consumer.name, shared.totals());
        }
        let pending = report.backlog.map_or(0, |backlog| backlog.pending);
        state.samples.record_backlog(None, pending);
        if self.0.database.reason().is_none() {
            state.samples.record_reachable();
        } else {
            state.samples.record_outage();
        }

        let running = report
            .consumers
            .into_iter()
            .flat_map(|consumer| consumer.running);
        let published = report
            .relay
            .map(|relay| (relay.subjects, relay.field_values));
        let (subjects, field_values) = published.unwrap_or_default();
        ProcessStatus {
            problems: report.problems,
            idle,
            last_received,
            running: running.collect(),
            samples: state.samples.last_hour(),
            handlers,
            subjects,
            field_values,
        }
    }

    /// Keeps the gauges of the runtime's state and problems up to date. This reads memory only, so the gauges also change
    /// while the database hangs.
    pub(crate) async fn keep_gauges(&self) -> ! {
        let metrics = self.metrics();
        // The application can install its recorder after the runtime has started.
        let began = tokio::time::Instant::now();
        while !metrics.are_recorded() {
            tokio::time::sleep(GAUGES_EVERY).await;
            if began.elapsed() > RECORDER_WAIT {
                warn_without_recorder();
            }
        }
        describe_metrics();
        metrics.declare_again();
        loop {
            let report = self.report();
            if report.live {
                metrics.runtime_runs();
                self.lock().gauges.record(metrics, &report.problems);
            }
            tokio::time::sleep(GAUGES_EVERY).await;
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Replaces the problems of the whole service. They appear in the gauges, and not in the report.
    pub(crate) fn set_service_problems(&self, problems: &[Problem]) {
        self.lock().gauges.set_service_problems(problems);
    }

    /// Records a consumer's backlog in the statistics per minute. `ConsumerWatch` calls this method for the consumers
    /// that are paused or do not run in this process, because `sample` has no count for them.
    pub(crate) fn sample_backlog(&self, consumer: &str, pending: u64) {
        self.lock().samples.record_backlog(Some(consumer), pending);
    }

    pub(crate) fn set_target(&self, target: &str) {
        target.clone_into(&mut self.lock().target);
    }

    pub(crate) fn database(&self) -> &DatabaseWatch {
        &self.0.database
    }

    pub(crate) fn add_consumer(&self, status: SharedConsumerStatus) {
        self.lock().consumers.push(status);
    }

    pub(crate) fn set_relay(&self, status: SharedStatus) {
        self.lock().relay = Some(status);
    }

    pub(crate) fn add_target(&self, name: &str, status: SharedStatus) {
        self.lock().targets.insert(name.to_owned(), status);
    }

    pub(crate) fn mark_running(&self) {
        self.lock().running = true;
    }

    pub(crate) fn mark_stopped(&self) {
        let mut state = self.lock();
        state.running = false;
        state.gauges.clear(self.metrics());
        self.metrics().runtime_stopped();
    }

    pub(crate) fn could_not_start(&self, cause: String) {
        let mut state = self.lock();
        state.running = false;
        state.start_error = Some(cause);
    }

    pub(crate) const fn stopped_when_dropped(self) -> StoppedWhenDropped {
        StoppedWhenDropped(self)
    }

    /// Returns the types and subjects that the relay of the bus's own target has published since the last call.
    pub(crate) fn take_published(&self) -> BTreeSet<PublishedKind> {
        let relay = self.lock().relay.clone();
        relay.map(|it| it.take_unchecked()).unwrap_or_default()
    }

    /// Returns whether this runtime's relay is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        let state = self.lock();
        let relay = state.relay.as_ref().map(SharedStatus::get);
        relay.is_some_and(|relay| relay.state == RelayState::Leader)
    }

    pub(crate) fn set_backlog(&self, target: &str, backlog: Backlog, pause: PauseState) {
        let mut state = self.lock();
        let own = state.relay.as_ref().filter(|_| state.target == target);
        let relay = own.or(state.targets.get(target)).map(SharedStatus::get);
        let last = state.backlogs.get(target);
        let measured = BacklogMeasurement::after(last, backlog, relay.as_ref(), pause);
        state.backlogs.insert(target.to_owned(), measured);
    }

    pub(crate) fn consumers(&self) -> Vec<SharedConsumerStatus> {
        self.lock().consumers.clone()
    }

    pub(crate) fn set_dead_letters(&self, count: Option<u64>) {
        self.lock().dead_letters = count;
    }

    /// Replaces the problems that a background task has found, and logs the new ones.
    pub(crate) fn set_found(&self, task: &str, problems: impl IntoIterator<Item = Problem>) {
        let problems = Vec::from_iter(problems);
        let before = self.lock().found.insert(task.to_owned(), problems.clone());
        let logged = || before.iter().flatten().filter(|old| !old.is_notice());
        for problem in problems.iter().filter(|problem| !problem.is_notice()) {
            if !logged().any(|old| old.is_same(problem)) {
                tracing::warn!("{problem}");
            }
        }
    }

    /// Records the result of a background task's last run. `task` begins the problem's summary, as in "pruning the
    /// inbox fails".
    pub(crate) fn set_error(&self, task: &'static str, error: Option<String>) {
        let failure =
            error.map(|error| Problem::failure(format!("{task} fails"), &error).about(task));
        self.lock().failures.insert(task, failure);
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, HealthState> {
        self.0.state.lock()
    }
}

/// A guard that marks the runtime as stopped when the guard is dropped.
pub(crate) struct StoppedWhenDropped(Health);

impl Drop for StoppedWhenDropped {
    fn drop(&mut self) {
        self.0.mark_stopped();
    }
}
