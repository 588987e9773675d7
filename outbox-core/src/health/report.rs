//! Health of a runtime, for probes and alerts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{operations, outbox::Measured, samples::Samples};
use crate::{
    calls::BusCalls,
    consumer::{ConsumerStatus, DatabaseWatch, SharedConsumerStatus},
    problem::{Debounce, Problem, ProblemKind},
    relay::{RelayState, RelayStatus, SharedStatus},
    store::{Backlog, Component, ProcessStatus},
    telemetry,
};

/// A handle that reports the health of a runtime. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Health(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    database: DatabaseWatch,
    calls: Arc<BusCalls>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    running: bool,
    /// Why it could not start.
    failure: Option<String>,
    /// The runtime's own target.
    target: String,
    relay: Option<SharedStatus>,
    /// The relays of the runtime's other targets.
    targets: BTreeMap<String, SharedStatus>,
    consumers: Vec<SharedConsumerStatus>,
    /// The backlog of each target of the store.
    backlogs: BTreeMap<String, Measured>,
    dead_letters: Option<u64>,
    /// The problems that background tasks have found, per task.
    found: BTreeMap<String, Vec<Problem>>,
    /// The background tasks that fail now.
    failures: BTreeMap<&'static str, Option<Problem>>,
    debounce: Debounce,
    /// The gauges that were set, so that they return to 0.
    gauges: BTreeMap<ProblemKind, u32>,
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
    /// The problems that this process sees, the most urgent first. Some are only [notices](Problem::is_notice).
    /// Dead letters are among them only if they block a key. The
    /// operators' overview has the problems of all processes.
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

impl Health {
    pub(crate) fn new(calls: Arc<BusCalls>) -> Self {
        Self(Arc::new(Inner {
            calls,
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
        let targets = state.targets.iter();
        let targets: BTreeMap<_, _> = targets
            .map(|(name, relay)| (name.clone(), relay.get()))
            .collect();
        let outage = self.0.database.reason();
        let database = outage.is_none()
            && relay.iter().all(|it| it.store_error.is_none())
            && consumers.iter().all(|it| it.store_error.is_none());

        let mut problems = Vec::from_iter(state.consumers.iter().flat_map(|it| it.problems()));
        let mut failures = Vec::from_iter(consumers.iter().filter_map(operations::of_consumer));
        // In an outage, all background tasks fail with the same error.
        if database && failures.is_empty() {
            failures.extend(state.failures.values().flatten().cloned());
        }
        failures.extend(outage.map(|why| Problem::failure("the runtime is not ready", &why)));
        for (target, relay) in relay.iter().map(|it| (&state.target, it)).chain(&targets) {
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
        if !state.running {
            let summary = if state.failure.is_some() {
                "the runtime could not start"
            } else {
                "the runtime is not running"
            };
            problems.push(
                Problem::new(ProblemKind::NoProcess, summary).with_error(state.failure.as_deref()),
            );
        }
        let (problems, own) = (Problem::rank(problems), state.backlogs.get(&state.target));
        let live = state.running;
        HealthReport {
            live,
            ready: live && database,
            problems,
            relay,
            targets,
            consumers,
            backlog: own.map(|own| own.backlog.clone()),
            backlog_age: own.map(|own| own.at.elapsed()),
            dead_letters: state.dead_letters,
        }
    }

    /// Adds the present counts to the samples, and returns the state for a heartbeat.
    pub(crate) fn sample(&self) -> ProcessStatus {
        let report = self.report();
        let mut state = self.lock();
        let mut idle = BTreeSet::new();
        for (consumer, shared) in report.consumers.iter().zip(state.consumers.clone()) {
            idle.extend(shared.is_idle().then(|| consumer.name.clone()));
            // A paused consumer does not count its backlog.
            let backlog = consumer.backlog.filter(|_| !consumer.paused);
            let pending = backlog.map_or(0, |it| it.pending + it.ack_pending);
            state.samples.pending(Some(&consumer.name), pending);
            state.samples.totals(&consumer.name, shared.totals());
        }
        let pending = report.backlog.map_or(0, |backlog| backlog.pending);
        state.samples.pending(None, pending);
        state.gauges.values_mut().for_each(|count| *count = 0);
        for problem in report.problems.iter().filter(|it| !it.is_notice()) {
            *state.gauges.entry(problem.kind()).or_default() += 1;
        }
        state
            .gauges
            .iter()
            .for_each(|(kind, count)| telemetry::problems(&kind.code(), *count));
        let running = report.consumers.into_iter().flat_map(|it| it.running);
        ProcessStatus {
            problems: report.problems,
            idle,
            running: running.collect(),
            samples: state.samples.last_hour(),
            subjects: report.relay.map(|it| it.subjects).unwrap_or_default(),
        }
    }

    /// The backlog of a consumer that does not count its own.
    pub(crate) fn sample_backlog(&self, consumer: &str, pending: u64) {
        self.lock().samples.pending(Some(consumer), pending);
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

    pub(crate) fn running(&self, running: bool) {
        self.lock().running = running;
    }

    pub(crate) fn could_not_start(&self, cause: String) {
        let mut state = self.lock();
        state.running = false;
        state.failure = Some(cause);
    }

    pub(crate) const fn stopped_when_dropped(self) -> StoppedWhenDropped {
        StoppedWhenDropped(self)
    }

    /// Whether this runtime's relay is the leader.
    pub(crate) fn relays(&self) -> bool {
        let state = self.lock();
        let relay = state.relay.as_ref().map(SharedStatus::get);
        relay.is_some_and(|relay| relay.state == RelayState::Leader)
    }

    pub(crate) fn backlog(&self, target: &str, backlog: Backlog, is_paused: bool) {
        let mut state = self.lock();
        let own = state.relay.as_ref().filter(|_| state.target == target);
        let relay = own.or(state.targets.get(target)).map(SharedStatus::get);
        let last = state.backlogs.get(target);
        let measured = Measured::after(last, backlog, relay.as_ref(), is_paused);
        state.backlogs.insert(target.to_owned(), measured);
    }

    pub(crate) fn dead_letters(&self, count: Option<u64>) {
        self.lock().dead_letters = count;
    }

    /// Replaces the problems that a background task has found, and logs the new ones.
    pub(crate) fn set_found(&self, task: &str, problems: impl IntoIterator<Item = Problem>) {
        let problems = Vec::from_iter(problems);
        let before = self.lock().found.insert(task.to_owned(), problems.clone());
        let logged = || before.iter().flatten().filter(|it| !it.is_notice());
        for problem in problems.iter().filter(|it| !it.is_notice()) {
            if !logged().any(|old| old.is_same(problem)) {
                tracing::warn!("{problem}");
            }
        }
    }

    /// Records the result of a background task, whose name begins a sentence.
    pub(crate) fn set_error(&self, task: &'static str, error: Option<String>) {
        let failure = error.map(|it| Problem::failure(format!("{task} fails"), &it).about(task));
        self.lock().failures.insert(task, failure);
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

/// Says that the runtime does not run any more when it is dropped.
pub(crate) struct StoppedWhenDropped(Health);

impl Drop for StoppedWhenDropped {
    fn drop(&mut self) {
        self.0.running(false);
    }
}
