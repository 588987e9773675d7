//! The status of a consumer.

mod losses;
pub(super) mod retries;
mod running;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use uuid::Uuid;

use self::{
    losses::Losses,
    retries::{Retries, Totals},
    running::RunningCalls,
};
use crate::{broker::ConsumerBacklog, problem::Problem, store::RunningMessage};

/// The status of one consumer in this process.
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// Why one of its streams cannot be read. `None` if there is no problem.
    pub stream_error: Option<String>,
    /// Describes messages that fail again and again. `None` if this process has seen none.
    pub failures: Option<Problem>,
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
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerState {
    /// Not started, or stopped.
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
    losses: Arc<Mutex<Losses>>,
    running: Arc<RunningCalls>,
}

impl SharedConsumerStatus {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            retries: Arc::default(),
            losses: Arc::default(),
            running: Arc::default(),
            status: Arc::new(Mutex::new(ConsumerStatus {
                name: name.to_owned(),
                concurrency: 0,
                every_instance: false,
                state: ConsumerState::Stopped,
                paused: false,
                paused_by: None,
                store_error: None,
                broker_error: None,
                stream_error: None,
                replay_error: None,
                backlog: None,
                failures: None,
                running: Vec::new(),
                isolated: Vec::new(),
            })),
        }
    }

    pub(crate) fn get(&self) -> ConsumerStatus {
        let status = self.status.lock().clone();
        let failures = match status.every_instance {
            true => self.losses().problem(&status.name),
            false => self.retries().problem(&status.name),
        };
        ConsumerStatus {
            failures,
            running: self.running.long(&status.name),
            ..status
        }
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

    pub(super) fn losses(&self) -> MutexGuard<'_, Losses> {
        self.losses.lock()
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
