//! The status of a consumer.

mod instance;
pub(super) mod retries;
mod running;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use uuid::Uuid;

use self::{
    instance::Instance,
    retries::{Retries, Totals},
    running::RunningCalls,
};
use crate::{
    broker::ConsumerBacklog,
    component::Component,
    periods::Periods,
    problem::{Problem, ProblemKind},
    store::RunningMessage,
};

/// The status of one consumer in this process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// Its name.
    pub name: String,
    /// The maximum number of messages that this process handles at the same time, or of batches.
    pub concurrency: usize,
    /// Whether it runs [on every instance](crate::Consumer::on_every_instance).
    pub every_instance: bool,
    /// The current state.
    pub state: ConsumerState,
    /// Whether the consumer has stopped reading messages, because its database cannot be reached or an operator has paused it.
    pub paused: bool,
    /// The operator who has paused the consumer, and why.
    pub paused_by: Option<String>,
    /// Why the consumer cannot write to its database, for example because the database is read-only or full. Its
    /// messages wait meanwhile. `None` if there is no problem.
    pub store_error: Option<String>,
    /// Why the broker has not answered the last request for the consumer's backlog. `None` if it has answered.
    pub broker_error: Option<String>,
    /// Why some of its messages do not arrive, for example because a stream cannot be read. `None` if there is no problem.
    pub stream_error: Option<String>,
    /// The messages whose handlers have been running for more than five seconds, the oldest first. At most 50.
    pub running: Vec<RunningMessage>,
    /// The ids of messages that may have crashed a process. All other handlers of the runtime wait for them.
    pub isolated: Vec<Uuid>,
    /// Why replayed dead letters cannot be read. `None` if there is no problem.
    pub replay_error: Option<String>,
    /// The messages that this consumer has not acknowledged yet, as counted a few seconds ago.
    pub backlog: Option<ConsumerBacklog>,
}

/// The state of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerState {
    /// Not started, or stopped.
    #[default]
    Stopped,
    /// Handles messages.
    Running,
    /// Cannot subscribe to its messages. The text is the latest error.
    Failing(String),
}

/// Shared between a consumer and those who ask about it.
#[derive(Debug, Clone)]
pub(crate) struct SharedConsumerStatus {
    status: Arc<Mutex<ConsumerStatus>>,
    retries: Arc<Mutex<Retries>>,
    instance: Arc<Mutex<Instance>>,
    running: Arc<RunningCalls>,

    active_at: Arc<Mutex<Option<Instant>>>,
}

impl SharedConsumerStatus {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            retries: Arc::default(),
            instance: Arc::default(),
            running: Arc::default(),
            active_at: Arc::default(),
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

    /// The problems of its handlers and messages.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let status = self.status.lock().clone();
        let name = &status.name;
        let mut problems = match (&status.paused_by, status.every_instance) {
            (Some(by), _) => vec![Problem::paused(Component::Consumer(name.clone()), by)],
            (None, true) => self.instance().problems(name, self.is_idle()),
            (None, false) => self.retries().problems(name),
        };
        problems.extend(self.running.overdue(name));
        if let Some(id) = status.isolated.first() {
            let summary = format!(
                "message {id} was running during two crashes, so all other handlers wait while consumer `{name}` runs it"
            );
            let problem = Problem::new(ProblemKind::Stalled, summary).of_consumer(name);
            problems.push(problem.about("isolated").notice_if(true));
        }
        let blocked = status
            .backlog
            .map(|it| it.blocked_keys)
            .filter(|keys| *keys > 0);
        problems.extend(blocked.map(|keys| Problem::blocked_keys(Some(name), keys, None)));
        problems
    }

    /// Whether the consumer has neither worked nor found its backlog empty for some time.
    pub(crate) fn is_idle(&self) -> bool {
        let at = *self.active_at.lock();
        at.is_some_and(|at| at.elapsed() > Periods::current().failing)
            && self.status.lock().paused_by.is_none()
    }

    pub(super) fn mark_active(&self) {
        *self.active_at.lock() = Some(Instant::now());
    }

    pub(crate) fn totals(&self) -> Totals {
        self.retries().totals
    }

    pub(super) fn running(&self) -> &RunningCalls {
        &self.running
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut ConsumerStatus)) {
        change(&mut self.status.lock());
    }

    pub(super) fn retries(&self) -> MutexGuard<'_, Retries> {
        self.retries.lock()
    }

    pub(super) fn instance(&self) -> MutexGuard<'_, Instance> {
        self.instance.lock()
    }

    pub(super) const fn store_error(&self) -> StoreErrorReport<'_> {
        StoreErrorReport {
            status: self,
            is_set: false,
        }
    }

    /// Reports an isolated message until the result is dropped.
    pub(super) fn isolating(&self, id: Uuid) -> IsolationReport<'_> {
        self.update(|status| status.isolated.push(id));
        IsolationReport { status: self, id }
    }
}

/// Reports the error of a repeated statement until it is dropped.
pub(super) struct StoreErrorReport<'a> {
    status: &'a SharedConsumerStatus,
    is_set: bool,
}

impl StoreErrorReport<'_> {
    pub(super) fn set(&mut self, error: Option<String>) {
        if std::mem::replace(&mut self.is_set, error.is_some()) || self.is_set {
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
