//! Remembers whether the service uses cancellations or checkpoints.
//!
//! The statement that begins a handler's transaction is not prepared. A search for cancellations in that statement costs
//! PostgreSQL about as much as a further statement, so a service that never cancels leaves the search out.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use outbox_core::store::OperatorState;

#[derive(Debug, Default)]
pub(crate) struct JobUsage {
    is_known: AtomicBool,
    /// It is never reset, so a poll cannot undo what an open transaction of this process has written.
    is_used: AtomicBool,
}

impl JobUsage {
    /// Records the result of a poll.
    pub(crate) fn observe(&self, state: &OperatorState) {
        self.is_used.fetch_or(state.has_jobs, Relaxed);
        self.is_known.store(true, Relaxed);
    }

    /// Records that this process writes a cancellation.
    pub(crate) fn mark_used(&self) {
        self.is_used.store(true, Relaxed);
    }

    /// Returns `false` only if each poll has found `outbox_job` without rows of the service.
    pub(crate) fn may_have_cancellations(&self) -> bool {
        self.is_used.load(Relaxed) || !self.is_known.load(Relaxed)
    }
}
