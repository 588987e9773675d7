//! Permits limit how many fetched batches (`collect.rs`) a consumer holds, and how many handlers it runs.

use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// The fetch permits and the run permits of one fetcher. Each fetched batch needs a fetch permit, and each
/// call of the stack needs a run permit. Usually, both are for one message.
///
/// The fetch permit is released when the handler's commit begins, so the next message arrives during the commit. The
/// run permit is released after the commit. Only then does the next handler start.
#[derive(Debug)]
pub(super) struct Permits {
    fetch: Arc<Semaphore>,
    /// The run permits. The consumer's fetchers for messages and for replays share them.
    run: Arc<Semaphore>,
    released: Notify,
}

/// The fetch permit of one fetched batch. Each group of these messages has a clone, and the last clone
/// releases the permit.
pub(super) type FetchPermit = Arc<dyn Send + Sync>;

impl Permits {
    pub(super) fn new(fetches: usize, run: &Arc<Semaphore>) -> Arc<Self> {
        Arc::new(Self {
            fetch: Arc::new(Semaphore::new(fetches)),
            run: Arc::clone(run),
            released: Notify::new(),
        })
    }

    /// Returns how many further batches can be fetched.
    pub(super) fn available(&self) -> usize {
        self.fetch.available_permits()
    }

    /// Returns whether a message that was fetched with these permits is still in flight.
    pub(super) fn any_in_flight(self: &Arc<Self>) -> bool {
        // The fetcher has one reference, and each executor task has at least one more.
        Arc::strong_count(self) > 1
    }

    /// Waits until a fetch permit was released.
    pub(super) async fn released(&self) {
        self.released.notified().await;
    }

    /// Takes a fetch permit without waiting. If a broker has sent more than was requested, the result holds no permit.
    pub(super) fn fetch(self: &Arc<Self>) -> FetchPermit {
        Arc::new(FetchPermitGuard {
            permit: Arc::clone(&self.fetch).try_acquire_owned().ok(),
            permits: Arc::clone(self),
        })
    }

    /// Waits for a run permit. Returns `None` after [`close`](Self::close).
    pub(super) async fn run(&self) -> Option<SemaphorePermit<'_>> {
        self.run.acquire().await.ok()
    }

    /// Lets no further handler start.
    pub(super) fn close(&self) {
        self.run.close();
    }
}

struct FetchPermitGuard {
    permit: Option<OwnedSemaphorePermit>,
    permits: Arc<Permits>,
}

impl Drop for FetchPermitGuard {
    fn drop(&mut self) {
        // The permit is released before the notification, or the fetch loop could wake up and find no permit.
        drop(self.permit.take());
        self.permits.released.notify_one();
    }
}
