//! The switches with which a test injects faults into a `SeaOrm` value and into its broker in the database.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use outbox_core::store::MessageKey;
use parking_lot::Mutex;
use uuid::Uuid;

/// The delay of the first reordered message. Each later one is due one step earlier.
const REORDER_DELAY: Duration = Duration::from_secs(1);
const REORDER_STEP: Duration = Duration::from_micros(10);
const REORDER_STEPS: u32 = 90_000;

/// The faults that a test has switched on for one `SeaOrm` value and its broker in the database.
#[derive(Debug, Default)]
pub struct Faults {
    /// The first success of a handler for each message is rolled back, and the first acknowledgement is lost.
    pub repeat: AtomicBool,
    /// Each first delivery is delayed, so that later messages overtake it.
    pub reorder: AtomicBool,
    /// The queues deliver all messages of a saga at once, because the test chooses their order.
    pub chooses_saga_order: AtomicBool,
    /// The broker refuses all events, as if its connection were lost.
    pub disconnected: AtomicBool,
    /// A countdown to the commit that fails: 1 is the next commit, and 2 is the one after it. With 0, no commit fails.
    pub failing_commit: AtomicU32,
    lost: Mutex<HashSet<(Arc<str>, i64)>>,
    repeated: Mutex<HashSet<(String, Uuid)>>,
    reordered: AtomicU32,
}

impl Faults {
    pub(crate) fn orders_sagas(&self) -> bool {
        !self.chooses_saga_order.load(Ordering::Relaxed)
    }

    pub(crate) fn loses_acknowledgement(&self, queue: &Arc<str>, seq: i64) -> bool {
        self.repeat.load(Ordering::Relaxed) && self.lost.lock().insert((Arc::clone(queue), seq))
    }

    pub(crate) fn loses_success(&self, consumer: &str, messages: &[MessageKey]) -> bool {
        if !self.repeat.load(Ordering::Relaxed) {
            return false;
        }
        let mut has_first_success = false;
        for key in messages {
            has_first_success |= self.repeated.lock().insert((consumer.to_owned(), key.id()));
        }
        has_first_success
    }

    /// Returns the delay of the next reordered message, which is shorter than that of the message before.
    ///
    /// A test's clock does not move while messages can be handled, so their delays all count from the same time. With
    /// shrinking delays, those messages become due in reverse order.
    pub(crate) fn reorder_delay(&self) -> Duration {
        let earlier = self.reordered.fetch_add(1, Ordering::Relaxed) % REORDER_STEPS;
        REORDER_DELAY - REORDER_STEP * earlier
    }

    pub(crate) fn fails_commit(&self) -> bool {
        let count_down = |left: u32| left.checked_sub(1);
        let left = self
            .failing_commit
            .try_update(Ordering::Relaxed, Ordering::Relaxed, count_down);
        left == Ok(1)
    }
}
