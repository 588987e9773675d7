//! Tracks the events that this process has written, and that its relay has not read yet.
//!
//! The relay uses these events to decide whether frequent polls can find anything. A wrong decision costs reads or
//! latency, and loses no event.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;
use uuid::Uuid;

/// The most events that are tracked individually.
const CAPACITY: usize = 1024;
/// The time after which an unread event is forgotten, because its transaction was probably rolled back.
const EXPIRY: Duration = Duration::from_secs(5);

/// How the relay learns that a transaction has committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommitKind {
    /// The transaction comes from `bus.begin()`, and its commit wakes the relay.
    Notifying,
    /// The bus does not see the transaction's commit, so the relay polls for the events.
    Silent,
}

#[derive(Debug, Clone, Copy)]
struct UnreadEvent {
    written_at: Instant,
    commit: CommitKind,
}

/// The events that this process has written and its relay has not read, by their ids.
#[derive(Debug, Default)]
pub(crate) struct UnreadEvents {
    events: HashMap<Uuid, UnreadEvent>,
}

impl UnreadEvents {
    pub(crate) fn add(&mut self, ids: impl Iterator<Item = Uuid>, commit: CommitKind) {
        let written_at = Instant::now();
        for id in ids {
            if self.events.len() >= CAPACITY {
                // One placeholder stands for all events that do not fit. The relay polls until the placeholder expires.
                let placeholder = UnreadEvent {
                    written_at,
                    commit: CommitKind::Silent,
                };
                self.events.insert(Uuid::nil(), placeholder);
                return;
            }
            self.events.insert(id, UnreadEvent { written_at, commit });
        }
    }

    /// Forgets the events `ids`, which the relay has read, and all events older than `EXPIRY`. Returns how many of
    /// `ids` were tracked here, which means that this process has written them.
    pub(crate) fn remove(&mut self, ids: impl Iterator<Item = Uuid>, now: Instant) -> usize {
        self.events
            .retain(|_, event| now < event.written_at + EXPIRY);
        ids.filter(|id| self.events.remove(id).is_some()).count()
    }

    /// Returns whether an unread event can be committed without waking the relay.
    pub(crate) fn needs_polling(&self) -> bool {
        self.events
            .values()
            .any(|event| event.commit == CommitKind::Silent)
    }
}
