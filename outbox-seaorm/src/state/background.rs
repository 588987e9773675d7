//! Tracks the short tasks that nobody awaits, so that a stop can wait for them. A process can exit right after its stop.

use parking_lot::Mutex;
use tokio_util::task::{TaskTracker, task_tracker::TrackedFuture};

/// A task can cause another one: a fetch returns its messages to the queue, and that sends a notification.
const LONGEST_CHAIN: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Background(Mutex<TaskTracker>);

impl Background {
    /// Makes [`finish`](Self::finish) wait for `work`. The caller spawns the result.
    pub(crate) fn track<F: Future>(&self, work: F) -> TrackedFuture<F> {
        self.0.lock().track_future(work)
    }

    /// Waits for the present tasks, and for those that they cause. Other users of the store can keep adding tasks, so this
    /// does not wait until none is left.
    pub(crate) async fn finish(&self) {
        for _ in 0..LONGEST_CHAIN {
            let present = std::mem::take(&mut *self.0.lock());
            present.close();
            // The wait is tracked, so that the concurrent stop of another runtime also waits for these tasks.
            self.track(present.wait()).await;
        }
    }
}
