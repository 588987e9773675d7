//! The state that the executor and the inbox share during one call of a consumer's stack.
//!
//! The inbox returns its result as a `DeliveryOutcome` or an error. [`CallState`] has only the facts that cannot be
//! returned, for one of three reasons:
//!
//! - A time-out, a stop or a layer can drop the inbox's future, which then returns nothing.
//! - The user's layers are between the inbox and the executor, and can replace or ignore an error.
//! - The executor needs some facts while the call still runs.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    handler::{JobControl, ReceivedMessage, Timer},
    store::{Aborted, ConnectionPermit, ConnectionShare, EarlyEnd},
};

/// The database server ends a transaction that is idle for this much longer than its handler's time-out.
pub(crate) const IDLE_MARGIN: Duration = Duration::from_secs(5);

/// The longest wait for a rollback. A rollback can be slow, because it waits for the statement of a cancelled handler.
pub(crate) const ROLLBACK_WAIT: Duration = Duration::from_secs(5);

/// The state of one call of a consumer's stack. All clones of the call's `Delivery` share it.
pub(crate) struct CallState {
    /// The handler's time-out. The inbox starts and pauses the timer while the executor watches it.
    pub(crate) timer: Timer,
    pub(crate) job: Arc<JobControl>,
    /// The threads of `Context::run_blocking`, which continue after the handler's future is dropped.
    pub(crate) threads: TaskTracker,
    /// The consumer's share of the handlers' database connections. It is `None` in unit tests, and without an inbox.
    connections: Option<ConnectionShare>,
    /// The tasks that roll back. A dropped future cannot await its own rollback.
    rollbacks: OnceLock<TaskTracker>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// The executor needs the phase during the call, and after a dropped future, to know what took too long.
    phase: Phase,
    /// The permit for a connection that the executor has reserved before the call. If a layer calls the inbox several
    /// times, only the first call gets this permit.
    reserved_connection: Option<ConnectionPermit>,
    /// The latest error of a statement that the inbox is retrying. The health report shows the error while the inbox
    /// still tries.
    store_error: Option<String>,
    report: CallReport,
}

/// What the executor learns about a call besides its result.
#[derive(Default)]
pub(crate) struct CallReport {
    /// The permit whose release lets the consumer fetch another message (`consumer/permits.rs`). It is `None` once the
    /// inbox has released it.
    ///
    /// The inbox releases the permit before it commits, so that the next message arrives during the commit. The
    /// executor cannot do that, because the inbox returns only after the commit.
    pub(crate) fetch_permit: Option<Arc<dyn Send + Sync>>,
    /// The messages whose handler has ended its transaction, for example with COMMIT. The handler's later statements
    /// have then committed one by one.
    ///
    /// An error cannot report this. Often only the rollback finds it out, after the call's future was dropped. A retry
    /// layer could also hide the error.
    pub(crate) ended_transaction: Vec<ReceivedMessage>,
    /// What has ended the transaction, if `ended_transaction` has a message.
    pub(crate) early_end: EarlyEnd,
    /// The handler was cancelled while its statement waited for a lock. The rollback finds this out after the call.
    pub(crate) waited_for_lock: bool,
    /// The message whose call has failed in a shared transaction.
    ///
    /// The error cannot carry the message: layers expect the handler's error without a wrapper, and can replace it.
    pub(crate) failed_message: Option<ReceivedMessage>,
}

/// How far the handler has come, or had come when it was cancelled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The layers or the inbox have not called the handler yet.
    #[default]
    NotStarted,
    Running,
    /// The handler waits for its transaction in `Context::begin`.
    Beginning,
    Returned,
}

impl CallState {
    pub(crate) fn new(
        timeout: Duration,
        connections: Option<ConnectionShare>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let threads = TaskTracker::new();
        // `TaskTracker::wait` returns only if the tracker is closed. A closed tracker still tracks new threads.
        threads.close();
        let timer = Timer::new(timeout);
        Arc::new(Self {
            job: Arc::new(JobControl::new(timer.clone(), stop)),
            timer,
            threads,
            connections,
            rollbacks: OnceLock::new(),
            inner: Mutex::default(),
        })
    }

    pub(crate) fn phase(&self) -> Phase {
        self.inner.lock().phase
    }

    /// Sets the phase, and returns the previous phase.
    pub(super) fn enter_phase(&self, phase: Phase) -> Phase {
        std::mem::replace(&mut self.inner.lock().phase, phase)
    }

    /// Keeps the delivery's fetch permit until the inbox begins to commit.
    pub(crate) fn hold_fetch_permit(&self, permit: Option<Arc<dyn Send + Sync>>) {
        self.inner.lock().report.fetch_permit = permit;
    }

    /// Lets the consumer fetch the next message.
    pub(super) fn release_fetch_permit(&self) {
        self.inner.lock().report.fetch_permit = None;
    }

    /// Waits for a connection, and keeps its permit for the next call of [`connection`](Self::connection).
    pub(crate) async fn reserve_connection(&self) {
        let permit = self.connection().await;
        self.inner.lock().reserved_connection = permit;
    }

    /// Waits for the right to use a connection. The wait does not count towards the handler's time-out.
    pub(super) async fn connection(&self) -> Option<ConnectionPermit> {
        let reserved = self.inner.lock().reserved_connection.take();
        if reserved.is_some() {
            return reserved;
        }
        let _paused = self.timer.pause();
        Some(self.connections.as_ref()?.acquire().await)
    }

    pub(crate) fn store_error(&self) -> Option<String> {
        self.inner.lock().store_error.clone()
    }

    pub(super) fn set_store_error(&self, error: Option<String>) {
        self.inner.lock().store_error = error;
    }

    pub(super) fn set_failed_message(&self, message: &ReceivedMessage) {
        self.inner.lock().report.failed_message = Some(message.clone());
    }

    /// Returns whether a handler has ended its transaction during this call of the stack.
    pub(super) fn has_ended_transaction(&self) -> bool {
        !self.inner.lock().report.ended_transaction.is_empty()
    }

    /// Records that the handler of `messages` has ended its transaction.
    pub(super) fn record_ended_transaction(&self, end: EarlyEnd, messages: &[ReceivedMessage]) {
        let report = &mut self.inner.lock().report;
        report.early_end = end;
        report.ended_transaction.extend_from_slice(messages);
    }

    /// Records what the rollback has found after the handler of `messages` failed.
    pub(super) fn record_rollback(&self, aborted: Aborted, messages: &[ReceivedMessage]) {
        self.inner.lock().report.waited_for_lock = aborted.waited_for_lock;
        if let Some(end) = aborted.early_end {
            self.record_ended_transaction(end, messages);
        }
    }

    /// Runs a rollback in a task, which outlives a cancelled call.
    pub(super) fn spawn_rollback(&self, rollback: impl Future<Output = ()> + Send + 'static) {
        if let Ok(runtime) = Handle::try_current() {
            let tasks = self.rollbacks.get_or_init(TaskTracker::new);
            tasks.spawn_on(rollback, &runtime);
            tasks.close();
        }
    }

    /// Waits up to `limit` until the rollbacks have ended, and have added to the [`CallReport`] what they found.
    ///
    /// The wait does not count towards the handler's time-out.
    pub(crate) async fn until_rolled_back(&self, limit: Duration) {
        if let Some(tasks) = self.rollbacks.get() {
            let _paused = self.timer.pause();
            let _ = Box::pin(timeout(limit, tasks.wait())).await;
        }
    }

    /// Ends the call: releases a reserved connection that the inbox has not used, and returns the report.
    pub(crate) fn finish(&self) -> CallReport {
        let inner = std::mem::take(&mut *self.inner.lock());
        drop(inner.reserved_connection);
        inner.report
    }
}

impl fmt::Debug for CallState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallState").finish_non_exhaustive()
    }
}
