//! Limits how many deliveries are fetched, and how many run.

use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Two permits per unit of concurrency.
///
/// A delivery releases its fetch permit when its commit begins, so the next message arrives during the commit. It
/// releases its run permit after the commit. Only then does the next handler start.
#[derive(Debug)]
pub(super) struct Permits {
    fetch: Arc<Semaphore>,
    /// Shared with the consumer's other fetcher.
    run: Arc<Semaphore>,
    released: Notify,
}

/// All parts of a split delivery have a clone. The last one releases the permit.
pub(super) type FetchPermit = Arc<dyn Send + Sync>;

impl Permits {
    pub(super) fn new(fetches: usize, run: &Arc<Semaphore>) -> Arc<Self> {
        Arc::new(Self {
            fetch: Arc::new(Semaphore::new(fetches)),
            run: Arc::clone(run),
            released: Notify::new(),
        })
    }

    /// How many deliveries can be fetched.
    pub(super) fn available(&self) -> usize {
        self.fetch.available_permits()
    }

    /// Waits until a fetch permit was released.
    pub(super) async fn released(&self) {
        self.released.notified().await;
    }

    /// Takes a fetch permit. It is empty if a broker has sent more than was requested.
    pub(super) fn fetch(self: &Arc<Self>) -> FetchPermit {
        Arc::new(Release {
            permit: Arc::clone(&self.fetch).try_acquire_owned().ok(),
            permits: Arc::clone(self),
        })
    }

    /// Waits for a run permit. `None` after [`close`](Self::close).
    pub(super) async fn run(&self) -> Option<SemaphorePermit<'_>> {
        self.run.acquire().await.ok()
    }

    /// Lets no further delivery run.
    pub(super) fn close(&self) {
        self.run.close();
    }
}

struct Release {
    permit: Option<OwnedSemaphorePermit>,
    permits: Arc<Permits>,
}

impl Drop for Release {
    fn drop(&mut self) {
        // In this order, so that the fetch loop finds the permit.
        drop(self.permit.take());
        self.permits.released.notify_one();
    }
}
