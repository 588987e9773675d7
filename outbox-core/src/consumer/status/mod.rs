//! A consumer writes its status here, and the health report reads it.

pub(super) mod handler_samples;
mod instance;
mod lapse;
mod loops;
pub(super) mod retries;
mod running;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use uuid::Uuid;

use self::{
    handler_samples::HandlerSamples,
    instance::InstanceProblems,
    lapse::HeartbeatLapse,
    loops::LoopWatch,
    retries::{Retries, Totals},
    running::RunningCalls,
};
use crate::{
    broker::ConsumerBacklog,
    component::Component,
    periods::Periods,
    problem::{Problem, ProblemKind, stage::Flow},
    store::{HandlerSample, LastReceived, RunningMessage},
};

/// The status of one consumer in this process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// The name of the consumer.
    pub name: String,
    /// The maximum number of messages that this process handles at the same time. A batch counts as one.
    pub concurrency: usize,
    /// `true` if the consumer runs [on every instance](crate::Consumer::on_every_instance).
    pub every_instance: bool,
    /// The current state.
    pub state: ConsumerState,
    /// `true` if the consumer has stopped reading messages, because its database cannot be reached or an operator has
    /// paused it.
    pub paused: bool,
    /// The operator who has paused the consumer, and why.
    pub paused_by: Option<String>,
    /// Why the consumer cannot write to its database, for example because the database is read-only or full. Its
    /// messages wait meanwhile. `None` if there is no problem.
    pub store_error: Option<String>,
    /// Why the broker has not answered the last request for the consumer's backlog. `None` if it has answered.
    pub broker_error: Option<String>,
    /// Why some of the consumer's messages do not arrive, for example because a stream cannot be read. `None` if there
    /// is no problem.
    pub stream_error: Option<String>,
    /// The messages whose handlers have been running for more than five seconds, the oldest first. At most 50.
    pub running: Vec<RunningMessage>,
    /// The ids of messages that may have crashed a process. All other handlers of the runtime wait for them.
    pub isolated: Vec<Uuid>,
    /// Why replayed dead letters cannot be read. `None` if there is no problem.
    pub replay_error: Option<String>,
    /// The messages that this consumer has not acknowledged yet, as counted a few seconds ago.
    pub backlog: Option<ConsumerBacklog>,
    /// The number of messages that this process has dropped for a newer one since its start. See
    /// [`latest_per_key`](crate::Consumer::latest_per_key).
    pub replaced: u64,
}

/// The state of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerState {
    /// The consumer has not started, or has stopped.
    #[default]
    Stopped,
    /// The consumer handles messages.
    Running,
    /// The consumer cannot subscribe to its messages. The text is the latest error.
    Failing(String),
}

/// The status of a consumer, which the consumer writes and the health report reads. All clones share one status.
#[derive(Debug, Clone)]
pub(crate) struct SharedConsumerStatus {
    status: Arc<Mutex<ConsumerStatus>>,
    retries: Arc<Mutex<Retries>>,
    instance: Arc<Mutex<InstanceProblems>>,
    running: Arc<RunningCalls>,
    samples: Arc<Mutex<HandlerSamples>>,
    activity: Arc<Mutex<ConsumerActivity>>,
    loops: Arc<Mutex<LoopWatch>>,
    lapse: Arc<Mutex<Option<HeartbeatLapse>>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct ConsumerActivity {
    /// The last time at which the consumer had work, or found its backlog empty.
    at: Option<Instant>,
    /// The last time at which the consumer received a message.
    received_at: Option<SystemTime>,
    /// The time between two tokens of this process under a rate limit. A message can wait so long without a stall.
    token_period: Duration,
}

impl SharedConsumerStatus {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            retries: Arc::default(),
            instance: Arc::default(),
            running: Arc::default(),
            samples: Arc::default(),
            activity: Arc::default(),
            loops: Arc::default(),
            lapse: Arc::default(),
            status: Arc::new(Mutex::new(ConsumerStatus {
                name: name.to_owned(),
                ..ConsumerStatus::default()
            })),
        }
    }

    pub(crate) fn get(&self) -> ConsumerStatus {
        let status = self.status.lock().clone();
        ConsumerStatus {
            running: self.running.long(&status.name),
            ..status
        }
    }

    /// Returns the problems of the consumer's handlers and messages.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let status = self.status.lock().clone();
        let name = &status.name;
        let mut problems = match (&status.paused_by, status.every_instance) {
            (Some(by), _) => vec![Problem::paused(Component::Consumer(name.clone()), by)],
            (None, true) => {
                let flow = if self.is_idle() {
                    Flow::Still
                } else {
                    Flow::Moving
                };
                self.instance().problems(name, flow)
            }
            (None, false) => self.retries().problems(name),
        };
        problems.extend(self.running.overdue(name));
        problems.extend(self.loops().problem(name));
        problems.extend(self.lapse.lock().and_then(|lapse| lapse.problem(name)));
        if let Some(id) = status.isolated.first() {
            let summary = format!(
                "message {id} was running during two crashes, so all other handlers wait while consumer `{name}` runs it"
            );
            let problem = Problem::new(ProblemKind::Stalled, summary).of_consumer(name);
            problems.push(problem.about("isolated").notice_if(true));
        }
        let blocked = status
            .backlog
            .map(|backlog| backlog.blocked_keys)
            .filter(|keys| *keys > 0);
        problems.extend(blocked.map(|keys| Problem::blocked_keys(Some(name), keys, None)));
        problems
    }

    /// Returns whether the consumer has neither had work nor found its backlog empty for some time. Messages may then
    /// be waiting that the consumer does not get. A consumer that an operator has paused is not idle.
    pub(crate) fn is_idle(&self) -> bool {
        let ConsumerActivity {
            at, token_period, ..
        } = *self.activity.lock();
        at.is_some_and(|at| at.elapsed() > Periods::current().failing + token_period)
            && self.status.lock().paused_by.is_none()
    }

    pub(super) fn mark_active(&self) {
        self.activity.lock().at = Some(Instant::now());
    }

    pub(super) fn mark_received(&self) {
        self.activity.lock().received_at = Some(SystemTime::now());
    }

    pub(crate) fn last_received(&self) -> Option<LastReceived> {
        let at = self.activity.lock().received_at?;
        let consumer = self.status.lock().name.clone();
        Some(LastReceived { consumer, at })
    }

    pub(super) fn set_token_period(&self, period: Duration) {
        self.activity.lock().token_period = period;
    }

    pub(crate) fn totals(&self) -> Totals {
        self.retries().totals
    }

    pub(crate) fn name(&self) -> String {
        self.status.lock().name.clone()
    }

    pub(crate) fn running(&self) -> &RunningCalls {
        &self.running
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut ConsumerStatus)) {
        change(&mut self.status.lock());
    }

    pub(super) fn retries(&self) -> MutexGuard<'_, Retries> {
        self.retries.lock()
    }

    pub(super) fn loops(&self) -> MutexGuard<'_, LoopWatch> {
        self.loops.lock()
    }

    /// Records that a message which has a slot had no heartbeat for the time `length`.
    pub(super) fn record_lapse(&self, length: Duration) {
        let ended_at = Instant::now();
        *self.lapse.lock() = Some(HeartbeatLapse { length, ended_at });
    }

    pub(super) fn samples(&self) -> MutexGuard<'_, HandlerSamples> {
        self.samples.lock()
    }

    pub(crate) fn samples_of_last_hour(&self) -> Vec<HandlerSample> {
        let name = self.name();
        self.samples().last_hour(&name)
    }

    pub(super) fn instance(&self) -> MutexGuard<'_, InstanceProblems> {
        self.instance.lock()
    }

    pub(super) const fn store_error(&self) -> StoreErrorReport<'_> {
        StoreErrorReport {
            status: self,
            is_set: false,
        }
    }

    /// Lists a message as isolated until the returned guard is dropped.
    pub(super) fn isolating(&self, id: Uuid) -> IsolationReport<'_> {
        self.update(|status| status.isolated.push(id));
        IsolationReport { status: self, id }
    }
}

/// A guard that shows the error of a statement that is being retried in the consumer's status, and clears the error
/// when it is dropped.
pub(super) struct StoreErrorReport<'a> {
    status: &'a SharedConsumerStatus,
    is_set: bool,
}

impl StoreErrorReport<'_> {
    pub(super) fn set(&mut self, error: Option<String>) {
        let was_set = self.is_set;
        self.is_set = error.is_some();
        // All executors of the consumer share `store_error`. A guard that has set no error must not clear the error of
        // another guard.
        if was_set || self.is_set {
            self.status.update(|status| status.store_error = error);
        }
    }
}

impl Drop for StoreErrorReport<'_> {
    fn drop(&mut self) {
        self.set(None);
    }
}

pub(super) struct IsolationReport<'a> {
    status: &'a SharedConsumerStatus,
    id: Uuid,
}

impl Drop for IsolationReport<'_> {
    fn drop(&mut self) {
        self.status
            .update(|status| status.isolated.retain(|id| *id != self.id));
    }
}
