//! Shares the status of a relay with the health report.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use parking_lot::Mutex;

use crate::store::FieldValues;

/// The most subjects in a status. The list is limited, because each heartbeat of the process stores it.
const MAX_SUBJECTS: usize = 100;
/// The most pairs of a type and a subject that wait for their comparison with the handlers.
const MAX_UNCHECKED: usize = 1000;

/// A type of event, and a subject on which the relay has published it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PublishedKind {
    pub(crate) event_type: String,
    /// The subject, with `*` for each value of a field.
    pub(crate) subject: String,
}

/// The status of a relay in this process.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RelayStatus {
    /// The current state.
    pub state: RelayState,
    /// Whether the relay is connected to its broker. `false` while it is not the leader.
    pub broker_connected: bool,
    /// The error of the publish that failed because the connection to the broker was lost. The value is `None` again
    /// after the broker has confirmed an event.
    pub broker_error: Option<String>,
    /// When the relay last read the outbox.
    pub last_read: Option<Instant>,
    /// When the broker last confirmed an event.
    pub last_published: Option<Instant>,
    /// The first 100 subjects of which the broker has confirmed an event. Subjects that contain values of the event's
    /// fields count as one subject, with `*` for each value: `shop.*.orders.placed`.
    pub subjects: BTreeSet<String>,
    /// Pairs of a name and a reason. The name is a subject whose stream takes no events now, or a stream that
    /// `keep_confirmed` cannot check for lost events. Subjects that differ only in the values of the event's fields
    /// share one entry, with `*` for each value.
    pub unavailable: Vec<(String, String)>,
    /// The operator who has paused the relay, and why.
    pub paused_by: Option<String>,
    /// Why the relay cannot publish. `None` if there is no problem.
    pub problem: Option<String>,
    /// The current database error. `None` if there is none.
    pub store_error: Option<String>,
    /// What the relay has published since the runtime last compared that with the handlers.
    pub(crate) unchecked: BTreeSet<PublishedKind>,
    /// The values for which `subjects` has `*`.
    pub(crate) field_values: FieldValues,
}

impl RelayStatus {
    pub(super) fn add_published(&mut self, kind: PublishedKind) {
        if self.subjects.len() < MAX_SUBJECTS {
            self.subjects.insert(kind.subject.clone());
        }
        if self.unchecked.len() < MAX_UNCHECKED {
            self.unchecked.insert(kind);
        }
    }
}

/// The state of a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RelayState {
    /// The relay has not started yet, or has stopped.
    Stopped,
    /// Another relay is the leader, or this one cannot reach its database or broker.
    Standby,
    /// The relay holds the lease and publishes.
    Leader,
}

/// The status that a relay updates and the health report reads.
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
            subjects: BTreeSet::new(),
            unavailable: Vec::new(),
            paused_by: None,
            problem: None,
            store_error: None,
            unchecked: BTreeSet::new(),
            field_values: FieldValues::default(),
        })))
    }
}

impl SharedStatus {
    pub(crate) fn get(&self) -> RelayStatus {
        self.0.lock().clone()
    }

    /// Returns what the relay has published since the last call.
    pub(crate) fn take_unchecked(&self) -> BTreeSet<PublishedKind> {
        std::mem::take(&mut self.0.lock().unchecked)
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut RelayStatus)) {
        change(&mut self.0.lock());
    }
}
