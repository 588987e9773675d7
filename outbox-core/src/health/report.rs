//! Health of a runtime, for probes and alerts.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;

use super::samples::Samples;
use crate::{
    consumer::{ConsumerState, ConsumerStatus, DatabaseWatch, SharedConsumerStatus},
    periods::Periods,
    problem::Problem,
    relay::{RelayState, RelayStatus, SharedStatus},
    store::{Backlog, Component, ProcessStatus, RunningMessage},
    text::rough,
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
    /// The runtime's own target.
    target: String,
    relay: Option<SharedStatus>,
    /// The relays of the runtime's other targets.
    targets: BTreeMap<String, SharedStatus>,
    consumers: Vec<SharedConsumerStatus>,
    /// The backlog of the runtime's own target.
    own: Option<Measured>,
    /// The backlogs of the store's other targets.
    others: BTreeMap<String, Measured>,
    dead_letters: Option<u64>,
    /// The problems that the runtime has found in its settings.
    settings: Vec<Problem>,
    database_setting: Option<String>,
    /// Problems of the whole service, which the database and the broker show.
    service: Vec<Problem>,
    schedules: Vec<Problem>,
    samples: Samples,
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
    /// The problems that this process sees, the most urgent first. Dead letters are not among them. The
    /// operators' overview has the problems of all processes.
    pub problems: Vec<Problem>,
    /// The relay, if this runtime has one.
    pub relay: Option<RelayStatus>,
    /// The relays of [other targets](crate::Runtime::target), by the names of the targets.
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
        let targets = state.targets.iter();
        let targets: BTreeMap<_, _> = targets
            .map(|(name, relay)| (name.clone(), relay.get()))
            .collect();
        let mut problems = state.problems();
        let mut database = self.0.database.works();
        if !database {
            let error = "it cannot be reached; consumers are paused".to_owned();
            problems.push(Problem::Database { error });
        }
        if let Some(relay) = &relay {
            database &= relay.store_error.is_none();
            problems.extend(problems_of_relay(&state.target, relay));
        }
        for (target, relay) in &targets {
            problems.extend(problems_of_relay(target, relay));
        }
        for consumer in &consumers {
            database &= consumer.store_error.is_none();
            problems.extend(problems_of_consumer(consumer));
        }
        problems.sort();
        let live = state.running;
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

    /// Adds the present counts to the samples, and returns the state for a heartbeat.
    pub(crate) fn sample(&self) -> ProcessStatus {
        let report = self.report();
        let mut state = self.lock();
        let totals: Vec<_> = state.consumers.iter().map(|it| it.totals()).collect();
        for (consumer, totals) in report.consumers.iter().zip(totals) {
            // A paused consumer does not count its backlog.
            let backlog = consumer.backlog.filter(|_| !consumer.paused);
            let pending = backlog.map_or(0, |it| it.pending + it.ack_pending);
            state.samples.pending(Some(&consumer.name), pending);
            state.samples.totals(&consumer.name, totals);
        }
        let pending = report.backlog.map_or(0, |backlog| backlog.pending);
        state.samples.pending(None, pending);
        let running = report.consumers.into_iter().flat_map(|it| it.running);
        ProcessStatus {
            problems: report.problems,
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

    /// The backlog of the runtime's own target.
    pub(crate) fn backlog(&self, backlog: Backlog) {
        self.lock().own = Some(Measured::now(backlog));
    }

    /// The backlog of another target of the store.
    pub(crate) fn backlog_of(&self, target: &str, backlog: Backlog) {
        let measured = Measured::now(backlog);
        self.lock().others.insert(target.to_owned(), measured);
    }

    pub(crate) fn dead_letters(&self, count: Option<u64>) {
        self.lock().dead_letters = count;
    }

    pub(crate) fn database_setting(&self, problem: Option<String>) {
        let before = std::mem::replace(&mut self.lock().database_setting, problem.clone());
        if let (None, Some(problem)) = (before, problem) {
            tracing::warn!("{problem}");
        }
    }

    pub(crate) fn service_problems(&self, problems: Vec<Problem>) {
        let before = std::mem::replace(&mut self.lock().service, problems.clone());
        for problem in problems {
            if before
                .iter()
                .all(|old| old.identity() != problem.identity())
            {
                tracing::warn!("{problem}");
            }
        }
    }

    pub(crate) fn schedule_problems(&self, problems: Vec<Problem>) {
        self.lock().schedules = problems;
    }

    pub(crate) fn wrong_setting(&self, error: String) {
        self.lock().settings.push(Problem::Settings { error });
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

impl State {
    /// The problems of the runtime itself and of the backlogs.
    fn problems(&self) -> Vec<Problem> {
        let mut problems = [self.service.as_slice(), &self.settings, &self.schedules].concat();
        let limit = self.database_setting.clone();
        problems.extend(limit.map(|error| Problem::Settings { error }));
        if !self.running {
            let error = self.failure.clone();
            problems.push(Problem::NotRunning { error });
        }
        if let Some(Measured { backlog, at }) = &self.own {
            if at.elapsed() > LATE && self.running {
                problems.push(Problem::Unknown {
                    what: "the outbox".to_owned(),
                    error: format!(
                        "its backlog could not be measured for {}",
                        rough(at.elapsed())
                    ),
                });
            }
            problems.extend(lag(&self.target, backlog));
        }
        let others = self.others.iter();
        let without_relay = others.filter(|(_, other)| other.backlog.relay.is_none());
        problems.extend(without_relay.filter_map(|(target, other)| lag(target, &other.backlog)));
        problems
    }
}

fn lag(target: &str, backlog: &Backlog) -> Option<Problem> {
    let age = backlog.oldest_age.filter(|age| *age > LATE)?;
    let (target, since) = (target.to_owned(), SystemTime::now().checked_sub(age));
    Some(match backlog.relay {
        Some(_) => Problem::OutboxLag { target, since },
        None => Problem::NoRelay {
            target,
            error: None,
            since,
        },
    })
}

fn problems_of_consumer(status: &ConsumerStatus) -> Vec<Problem> {
    let (name, backlog) = (|| status.name.clone(), status.backlog.unwrap_or_default());
    let with = |text: &str, error: &Option<String>| Some(format!("{text}: {}", error.as_ref()?));
    let errors = [
        match &status.state {
            ConsumerState::Failing(error) => Some(error.clone()),
            _ => None,
        },
        with("it cannot reach its broker", &status.broker_error),
        with("it cannot read one of its streams", &status.stream_error),
        with("it cannot write to its database", &status.store_error),
        with("it cannot read its replays", &status.replay_error),
        backlog.paused_for.map(|time| {
            let time = rough(time);
            format!(
                "it is paused at the broker for another {time}; `nats consumer resume` resumes it"
            )
        }),
    ];
    let errors = errors.into_iter().flatten();
    let mut problems: Vec<_> = errors
        .map(|error| Problem::ConsumerError {
            consumer: name(),
            error,
        })
        .collect();
    problems.extend(paused(
        Component::Consumer(name()),
        status.paused_by.as_ref(),
    ));
    problems.extend(status.failures.clone());
    problems.extend(status.isolated.first().map(|id| Problem::MessageIsolated {
        consumer: name(),
        message_id: *id,
    }));
    let is_slow = |call: &&RunningMessage| {
        call.since.elapsed().unwrap_or_default()
            > Periods::current().slow_handler.min(call.timeout / 2)
    };
    problems.extend(
        status
            .running
            .iter()
            .find(is_slow)
            .map(|call| Problem::HandlerSlow {
                consumer: name(),
                message_id: call.message_id,
                since: Some(call.since),
            }),
    );
    problems.extend((backlog.blocked_keys > 0).then(|| Problem::KeysBlocked {
        consumer: Some(name()),
        count: backlog.blocked_keys,
        dead_letter: None,
    }));
    problems
}

fn problems_of_relay(target: &str, relay: &RelayStatus) -> Vec<Problem> {
    let has_lost_broker = !relay.broker_connected || relay.broker_error.is_some();
    let is_cut_off = relay.state == RelayState::Leader && has_lost_broker;
    let cut_off = "the relay's broker cannot be reached; events wait in the outbox";
    let problem = relay.problem.as_deref().or(is_cut_off.then_some(cut_off));
    let errors = [
        (relay.store_error.as_ref()).map(|error| format!("the relay's database: {error}")),
        problem.map(|problem| match &relay.broker_error {
            Some(error) => format!("{problem}: {error}"),
            None => problem.to_owned(),
        }),
    ];
    let errors = errors
        .into_iter()
        .flatten()
        .map(|error| Problem::RelayError {
            target: target.to_owned(),
            error,
        });
    let unavailable = relay.unavailable.iter().cloned();
    let unavailable = unavailable.map(|(subject, error)| Problem::SubjectUnavailable {
        target: target.to_owned(),
        subject,
        error,
    });
    let paused = paused(
        Component::Relay(target.to_owned()),
        relay.paused_by.as_ref(),
    );
    errors.chain(unavailable).chain(paused).collect()
}

fn paused(component: Component, by: Option<&String>) -> Option<Problem> {
    Some(Problem::Paused {
        component,
        by: by?.clone(),
        error: None,
        since: None,
    })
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
pub(crate) struct StoppedWhenDropped(Health);

impl Drop for StoppedWhenDropped {
    fn drop(&mut self) {
        self.0.running(false);
    }
}
