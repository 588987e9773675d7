//! Permits limit how many deliveries of a consumer are fetched, and how many run.

use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// The fetch permits and the run permits of one fetcher. Each delivery needs one of each.
///
/// A delivery releases its fetch permit when its commit begins, so the next message arrives during the commit. It
/// releases its run permit after the commit. Only then does the next handler start.
#[derive(Debug)]
pub(super) struct Permits {
    fetch: Arc<Semaphore>,
    /// The run permits. The consumer's fetchers for messages and for replays share them.
    run: Arc<Semaphore>,
    released: Notify,
}

/// The permit of one fetched delivery. Each part of a split delivery has a clone, and the last clone releases the
/// permit.
pub(super) type FetchPermit = Arc<dyn Send + Sync>;

impl Permits {
    pub(super) fn new(fetches: usize, run: &Arc<Semaphore>) -> Arc<Self> {
        Arc::new(Self {
            fetch: Arc::new(Semaphore::new(fetches)),
            run: Arc::clone(run),
            released: Notify::new(),
        })
    }

    /// Returns how many further deliveries can be fetched.
    pub(super) fn available(&self) -> usize {
        self.fetch.available_permits()
    }

    /// Returns whether a delivery that was fetched with these permits is still in flight.
    pub(super) fn any_in_flight(self: &Arc<Self>) -> bool {
        // The fetcher has one reference, and the task of each delivery has another.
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

    /// Lets no further delivery run.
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
