//! The events that this process has written, and that its relay has not read yet.
//!
//! They tell the relay whether frequent polls can find anything. A wrong answer costs reads or latency, and loses nothing.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;
use uuid::Uuid;

const CAPACITY: usize = 1024;
/// An event that stays unread for so long was probably rolled back.
const EXPIRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Unread {
    /// When each was written, and whether its commit notifies the relay.
    events: HashMap<Uuid, (Instant, bool)>,
}

impl Unread {
    pub(crate) fn add(&mut self, ids: impl Iterator<Item = Uuid>, notifies: bool) {
        let now = Instant::now();
        for id in ids {
            if self.events.len() >= CAPACITY {
                // Stands for all further events, until it expires.
                self.events.insert(Uuid::nil(), (now, false));
                return;
            }
            self.events.insert(id, (now, notifies));
        }
    }

    /// Removes the events that the relay has read, and returns how many of them this process has written.
    pub(crate) fn remove(&mut self, ids: impl Iterator<Item = Uuid>, now: Instant) -> usize {
        self.events.retain(|_, (at, _)| now < *at + EXPIRY);
        ids.filter(|id| self.events.remove(id).is_some()).count()
    }

    /// Whether an event will be committed without a notification.
    pub(crate) fn needs_polling(&self) -> bool {
        self.events.values().any(|(_, notifies)| !notifies)
    }
}
