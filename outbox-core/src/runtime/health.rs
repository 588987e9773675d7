//! Health of a runtime, for probes and alerts.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::{
    consumer::{ConsumerState, ConsumerStatus, DatabaseWatch, SharedConsumerStatus},
    relay::{RelayState, RelayStatus, SharedStatus},
    store::Backlog,
};

/// An event that has waited longer than this is a problem, and so is a backlog that was last measured longer ago.
const LATE: Duration = Duration::from_secs(60);

/// A handle that reports the health of a runtime. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Health(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    database: DatabaseWatch,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    running: bool,
    /// Why it could not start.
    failure: Option<String>,
    relay: Option<SharedStatus>,
    /// The relays of the runtime's other targets.
    targets: BTreeMap<String, SharedStatus>,
    consumers: Vec<SharedConsumerStatus>,
    /// The backlog of the runtime's own target.
    own: Option<Measured>,
    /// The backlogs of the store's other targets.
    others: BTreeMap<String, Measured>,
    dead_letters: Option<u64>,
    /// What the runtime has found about its settings.
    settings: Vec<String>,
    connection_limit: Option<String>,
    /// Problems that the table of processes shows.
    deployment: Vec<String>,
}

/// A backlog, and when it was measured.
#[derive(Debug)]
struct Measured {
    backlog: Backlog,
    at: Instant,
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
    /// A sentence for each problem. Empty if there is none.
    pub problems: Vec<String>,
    /// The relay, if this runtime has one.
    pub relay: Option<RelayStatus>,
    /// The relays of [other targets](crate::Runtime::target), by the names of the targets.
    pub targets: BTreeMap<String, RelayStatus>,
    /// The consumers.
    pub consumers: Vec<ConsumerStatus>,
    /// The events that wait in the outbox, as last counted. The process with the active relay counts every few seconds,
    /// the others every half minute. During a database outage, this is the last known value.
    pub backlog: Option<Backlog>,
    /// How long ago [`backlog`](Self::backlog) was counted.
    pub backlog_age: Option<Duration>,
    /// The number of dead letters in the broker, as counted a few seconds ago.
    pub dead_letters: Option<u64>,
}

impl Health {
    /// Returns the current health. This reads memory only, and does not wait for the database or the broker.
    #[must_use]
    pub fn report(&self) -> HealthReport {
        let state = self.lock();
        let relay = state.relay.as_ref().map(SharedStatus::get);
        let consumers: Vec<_> = state
            .consumers
            .iter()
            .map(SharedConsumerStatus::get)
            .collect();
        let mut problems = Vec::new();
        let mut database = self.0.database.works();
        if !database {
            problems
                .push("the consumers' database cannot be reached; consumers are paused".to_owned());
        }
        let targets = state.targets.iter();
        let targets: BTreeMap<_, _> = targets
            .map(|(name, relay)| (name.clone(), relay.get()))
            .collect();
        if let Some(relay) = &relay {
            database &= relay.store_error.is_none();
            problems.extend(problems_of(relay));
        }
        for (name, relay) in &targets {
            let of_target = problems_of(relay).into_iter();
            problems.extend(of_target.map(|problem| format!("target `{name}`: {problem}")));
        }
        if let Some(Measured { backlog, at }) = &state.own {
            let known = at.elapsed();
            if known > LATE && state.running {
                problems.push(format!(
                    "the backlog of the outbox could not be measured for {} s",
                    known.as_secs()
                ));
            }
            if let Some(age) = backlog.oldest_age.filter(|age| *age > LATE) {
                let who = if backlog.relay.is_some() {
                    ""
                } else {
                    "; no process runs a relay for its outbox: remove `.without_relay()` in one"
                };
                problems.push(format!(
                    "the oldest event has been waiting for {} s{who}",
                    age.as_secs()
                ));
            }
        }
        for (target, Measured { backlog, .. }) in &state.others {
            if let Some(age) = backlog.oldest_age.filter(|age| *age > LATE)
                && backlog.relay.is_none()
            {
                problems.push(format!(
                    "the oldest event for target `{target}` has been waiting for {} s; no relay is active for this \
                     target: start a runtime with `bus.with_target({target:?})`",
                    age.as_secs()
                ));
            }
        }
        for consumer in &consumers {
            database &= consumer.store_error.is_none();
            problems.extend(problems_of_consumer(consumer));
        }
        problems.extend(state.connection_limit.clone());
        problems.extend(state.deployment.iter().cloned());
        problems.extend(state.settings.iter().cloned());
        let live = state.running;
        match &state.failure {
            Some(cause) => problems.push(format!("the runtime could not start: {cause}")),
            None if !live => problems.push("the runtime is not running".to_owned()),
            None => {}
        }
        HealthReport {
            live,
            ready: live && database,
            problems,
            relay,
            targets,
            consumers,
            backlog: state.own.as_ref().map(|own| own.backlog.clone()),
            backlog_age: state.own.as_ref().map(|own| own.at.elapsed()),
            dead_letters: state.dead_letters,
        }
    }

    pub(super) fn database(&self) -> &DatabaseWatch {
        &self.0.database
    }

    pub(super) fn add_consumer(&self, status: SharedConsumerStatus) {
        self.lock().consumers.push(status);
    }

    pub(super) fn set_relay(&self, status: SharedStatus) {
        self.lock().relay = Some(status);
    }

    pub(super) fn add_target(&self, name: &str, status: SharedStatus) {
        self.lock().targets.insert(name.to_owned(), status);
    }

    pub(super) fn running(&self, running: bool) {
        self.lock().running = running;
    }

    pub(super) fn could_not_start(&self, cause: String) {
        let mut state = self.lock();
        state.running = false;
        state.failure = Some(cause);
    }

    pub(super) const fn stopped_when_dropped(self) -> StoppedWhenDropped {
        StoppedWhenDropped(self)
    }

    /// Whether this runtime's relay is the active one.
    pub(super) fn relays(&self) -> bool {
        let state = self.lock();
        let relay = state.relay.as_ref().map(SharedStatus::get);
        relay.is_some_and(|relay| relay.state == RelayState::Active)
    }

    /// The backlog of the runtime's own target.
    pub(super) fn backlog(&self, backlog: Backlog) {
        self.lock().own = Some(Measured::now(backlog));
    }

    /// The backlog of another target of the store.
    pub(super) fn backlog_of(&self, target: &str, backlog: Backlog) {
        let measured = Measured::now(backlog);
        self.lock().others.insert(target.to_owned(), measured);
    }

    pub(super) fn dead_letters(&self, count: Option<u64>) {
        self.lock().dead_letters = count;
    }

    pub(super) fn connection_limit(&self, problem: Option<String>) {
        let before = std::mem::replace(&mut self.lock().connection_limit, problem.clone());
        if let (None, Some(problem)) = (before, problem) {
            tracing::warn!("{problem}");
        }
    }

    pub(super) fn deployment_problems(&self, problems: Vec<String>) {
        let mut state = self.lock();
        if state.deployment.len() < problems.len() {
            problems
                .iter()
                .for_each(|problem| tracing::warn!("{problem}"));
        }
        state.deployment = problems;
    }

    pub(super) fn wrong_setting(&self, problem: String) {
        self.lock().settings.push(problem);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn problems_of_consumer(consumer: &ConsumerStatus) -> Vec<String> {
    let (name, pending) = (&consumer.name, consumer.pending.unwrap_or_default());
    let mut problems = Vec::new();
    if let ConsumerState::Failing(error) = &consumer.state {
        problems.push(format!("consumer `{name}`: {error}"));
    }
    if let Some(error) = &consumer.broker_error {
        problems.push(format!(
            "consumer `{name}` cannot reach its broker: {error}"
        ));
    }
    if let Some(time) = pending.paused_for {
        problems.push(format!(
            "consumer `{name}` is paused at the broker for another {} s; `nats consumer resume` resumes it",
            time.as_secs()
        ));
    }
    if let Some(by) = &consumer.paused_by {
        problems.push(format!("consumer `{name}` is paused by {by}"));
    }
    if let Some(error) = &consumer.store_error {
        problems.push(format!(
            "consumer `{name}` cannot write to its database: {error}"
        ));
    }
    if let Some(error) = &consumer.replay_error {
        problems.push(format!("replays of consumer `{name}`: {error}"));
    }
    if let Some(failures) = &consumer.failures {
        problems.push(format!("consumer `{name}`: {failures}"));
    }
    if let Some(id) = consumer.isolated.first() {
        problems.push(format!(
            "consumer `{name}`: message {id} may have crashed a process, so all other handlers wait while it runs"
        ));
    }
    if pending.blocked_keys > 0 {
        problems.push(format!(
            "consumer `{name}`: dead letters block {} of its ordering keys; replay, discard or release them",
            pending.blocked_keys
        ));
    }
    problems
}

fn problems_of(relay: &RelayStatus) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(error) = &relay.store_error {
        problems.push(format!("the relay's database: {error}"));
    }
    if let Some(problem) = &relay.problem {
        problems.push(problem.clone());
    } else if relay.state == RelayState::Active && !relay.broker_connected {
        problems.push("the relay's broker cannot be reached; events wait in the outbox".to_owned());
    }
    let unavailable = relay.unavailable.iter();
    problems.extend(unavailable.map(|(subject, reason)| {
        format!("`{subject}` is unavailable and its events wait: {reason}")
    }));
    problems
}

impl Measured {
    fn now(backlog: Backlog) -> Self {
        Self {
            backlog,
            at: Instant::now(),
        }
    }
}

/// Says that the runtime does not run any more when it is dropped.
pub(super) struct StoppedWhenDropped(Health);

impl Drop for StoppedWhenDropped {
    fn drop(&mut self) {
        self.0.running(false);
    }
}
