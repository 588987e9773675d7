//! The last number that this process has committed to each queue from a broker.
//!
//! A queue's numbers only grow. So a lower number in its row proves that the database has lost commits, also if a pooler
//! hides the failover.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Default)]
pub(crate) struct Appended {
    last_seqs: Mutex<HashMap<String, i64>>,
    /// The queues that the consumers of this process do not read yet.
    awaited: Mutex<HashMap<String, CancellationToken>>,
}

impl Appended {
    pub(crate) fn record(&self, queue: &str, last_seq: i64) {
        self.last_seqs.lock().insert(queue.to_owned(), last_seq);
        if let Some(awaited) = self.awaited.lock().remove(queue) {
            awaited.cancel();
        }
    }

    /// Raises the number of `queue` to one that another process can have committed.
    pub(crate) fn rely_on(&self, queue: &str, last_seq: i64) {
        let mut last_seqs = self.last_seqs.lock();
        let known = last_seqs.entry(queue.to_owned()).or_default();
        *known = last_seq.max(*known);
    }

    /// Returns a token that is cancelled when this process next commits to `queue`.
    pub(crate) fn await_next(&self, queue: &str) -> CancellationToken {
        self.awaited
            .lock()
            .entry(queue.to_owned())
            .or_default()
            .child_token()
    }

    /// Returns the number of messages that `queue` has lost, if its row has `last_seq`.
    pub(crate) fn lost(&self, queue: &str, last_seq: i64) -> Option<u64> {
        let lost = *self.last_seqs.lock().get(queue)? - last_seq;
        lost.try_into().ok().filter(|lost| *lost > 0)
    }

    /// Lowers the number of a queue whose loss of `count` messages is recorded. A further loss then shows again.
    pub(crate) fn accept_loss(&self, queue: &str, count: u64) {
        if let Some(last_seq) = self.last_seqs.lock().get_mut(queue) {
            *last_seq = last_seq.saturating_sub_unsigned(count);
        }
    }
}
