//! Remembers whether the service uses cancellations.
//!
//! The statement that begins a handler's transaction is not prepared. A search for cancellations in that statement costs
//! PostgreSQL about as much as a further statement, so a service that never cancels leaves the search out. That is safe only
//! while a notification would report the service's first cancellation at once.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use outbox_core::store::OperatorState;

/// The `kind` of a row of `outbox_job` that requests a cancellation.
pub(crate) const MARK: &str = "mark";

#[derive(Debug, Default)]
pub(crate) struct JobUsage {
    /// It is never reset, so a poll cannot undo what an open transaction has announced.
    is_used: AtomicBool,
    /// The listener has read `outbox_job` after its `LISTEN`, and has been connected since.
    is_watched: AtomicBool,
}

impl JobUsage {
    /// Records the result of a query.
    pub(crate) fn observe(&self, state: &OperatorState) {
        self.is_used.fetch_or(state.has_jobs, Relaxed);
    }

    /// Records that this process or another one writes a cancellation.
    pub(crate) fn announce(&self) {
        self.is_used.store(true, Relaxed);
    }

    /// Records that notifications of cancellations arrive, until the returned guard is dropped.
    #[cfg(feature = "postgres")]
    pub(crate) fn watch(&self) -> WatchGuard<'_> {
        self.is_watched.store(true, Relaxed);
        WatchGuard(self)
    }

    pub(crate) fn may_have_cancellations(&self) -> bool {
        self.is_used.load(Relaxed) || !self.is_watched.load(Relaxed)
    }
}

#[cfg(feature = "postgres")]
pub(crate) struct WatchGuard<'a>(&'a JobUsage);

#[cfg(feature = "postgres")]
impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        self.0.is_watched.store(false, Relaxed);
    }
}
