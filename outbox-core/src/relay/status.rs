//! The status of a relay.

use std::{
    sync::Arc,
    time::{Instant, SystemTime},
};

use parking_lot::Mutex;

use crate::store::SubjectTraffic;

/// The traffic of so many subjects is counted. Each heartbeat carries the counts.
const SUBJECTS: usize = 100;

/// The status of a relay in this process.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RelayStatus {
    /// The current state.
    pub state: RelayState,
    /// Whether the relay is connected to its broker. `false` while it is not the leader.
    pub broker_connected: bool,
    /// Why the last publish has lost the broker. `None` after the broker has confirmed an event.
    pub broker_error: Option<String>,
    /// When the relay last read the outbox.
    pub last_read: Option<Instant>,
    /// When the broker last confirmed an event.
    pub last_published: Option<Instant>,
    /// The events that the broker has confirmed, for the first 100 subjects. A subject with fields counts as one, with `*`.
    pub published: Vec<SubjectTraffic>,
    /// The subjects whose stream takes no events now, and the streams that `keep_confirmed` cannot check. Each with
    /// the reason. Several subjects that differ in their fields are one entry, with `*`.
    pub unavailable: Vec<(String, String)>,
    /// The operator who has paused the relay, and why.
    pub paused_by: Option<String>,
    /// Why the relay cannot publish. `None` if there is no problem.
    pub problem: Option<String>,
    /// The current database error. `None` if there is none.
    pub store_error: Option<String>,
}

impl RelayStatus {
    pub(super) fn count_published(&mut self, subject: String, count: u64, now: SystemTime) {
        if let Some(known) = self.published.iter_mut().find(|it| it.subject == subject) {
            known.count += count;
            known.last = now;
        } else if self.published.len() < SUBJECTS {
            self.published.push(SubjectTraffic {
                subject,
                count,
                first: now,
                last: now,
            });
        }
    }
}

/// The state of a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RelayState {
    /// Not started, or stopped.
    Stopped,
    /// Another relay is the leader, or this one cannot reach its database or broker.
    Standby,
    /// Holds the lease and publishes.
    Leader,
}

/// Shared between a relay and those who ask about it.
#[derive(Debug, Clone)]
pub(crate) struct SharedStatus(Arc<Mutex<RelayStatus>>);

impl Default for SharedStatus {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(RelayStatus {
            state: RelayState::Stopped,
            broker_connected: false,
            broker_error: None,
            last_read: None,
            last_published: None,
            published: Vec::new(),
            unavailable: Vec::new(),
            paused_by: None,
            problem: None,
            store_error: None,
        })))
    }
}

impl SharedStatus {
    pub(crate) fn get(&self) -> RelayStatus {
        self.0.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut RelayStatus)) {
        change(&mut self.0.lock());
    }
}
