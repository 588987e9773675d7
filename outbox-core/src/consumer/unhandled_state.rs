//! The state that a consumer keeps about messages without a handler.

use std::{collections::HashSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{periods::Periods, store::Process};

/// The least time between two redeliveries of waiting messages. They come before new messages, and must not starve those.
const PACE: Duration = Duration::from_millis(5);

/// The longest delay of a waiting message.
const LONGEST_DELAY: Duration = Duration::from_secs(60);

/// The dead letters of so many subjects are logged.
const LOGGED_SUBJECTS: usize = 1000;

/// What the deliveries without a handler share, in one consumer.
pub(super) struct Unhandled {
    /// How long messages wait after the last heartbeat of a process with their handler.
    pub(super) patience: Duration,
    /// The last list of processes, and when its query began.
    pub(super) processes: tokio::sync::Mutex<Option<(Instant, Arc<[Process]>)>>,
    last_redelivery: Mutex<Instant>,
    logged: Mutex<HashSet<String>>,
}

impl Default for Unhandled {
    fn default() -> Self {
        Self::with_patience(Periods::current().missing_handler)
    }
}

impl Unhandled {
    pub(super) fn with_patience(patience: Duration) -> Self {
        Self {
            patience,
            processes: tokio::sync::Mutex::default(),
            last_redelivery: Mutex::new(Instant::now()),
            logged: Mutex::default(),
        }
    }

    /// Whether no dead letter of this subject has been logged. The rollback of a handler can cause very many.
    pub(super) fn is_first_letter(&self, subject: &str) -> bool {
        let mut logged = self.logged.lock();
        logged.len() < LOGGED_SUBJECTS && logged.insert(subject.to_owned())
    }

    /// `delay`, or a longer one while many messages wait.
    pub(super) fn paced(&self, delay: Duration) -> Duration {
        let now = Instant::now();
        let mut last = self.last_redelivery.lock();
        *last = (*last + PACE).clamp(now, now + LONGEST_DELAY);
        delay.max(*last - now)
    }
}
