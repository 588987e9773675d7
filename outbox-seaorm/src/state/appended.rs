//! The last number that this process has committed to each queue from a broker.
//!
//! A queue's numbers only grow. So a lower number in its row proves that the database has lost commits, also if a pooler
//! hides the failover.

use std::collections::HashMap;

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Appended(Mutex<HashMap<String, i64>>);

impl Appended {
    pub(crate) fn record(&self, queue: &str, last_seq: i64) {
        self.0.lock().insert(queue.to_owned(), last_seq);
    }

    /// Returns the number of messages that `queue` has lost, if its row has `last_seq`.
    pub(crate) fn lost(&self, queue: &str, last_seq: i64) -> Option<u64> {
        let lost = *self.0.lock().get(queue)? - last_seq;
        lost.try_into().ok().filter(|lost| *lost > 0)
    }

    /// Forgets a queue whose loss is recorded.
    pub(crate) fn forget(&self, queue: &str) {
        self.0.lock().remove(queue);
    }
}
