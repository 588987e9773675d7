//! State that the inbox shares with the executor. It outlives a call that a time-out or a layer cancels.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{runtime::Handle, time::timeout};
use tokio_util::task::TaskTracker;

use crate::{
    handler::{Message, Timer},
    store::{ConnectionPermit, ConnectionShare},
};

/// The server ends a transaction that is idle for this much longer than its handler's time-out.
pub(crate) const IDLE_MARGIN: Duration = Duration::from_secs(5);

/// How long a delivery waits for a rollback. The rollback itself waits for the statement of a cancelled handler.
pub(crate) const ROLLBACK_WAIT: Duration = Duration::from_secs(5);

/// The progress of one delivery.
pub(crate) struct Progress {
    pub(crate) timer: Timer,
    /// The threads of `Context::run_blocking`. The tracker is closed, so a wait ends when there are none.
    pub(crate) threads: TaskTracker,
    /// `None` in unit tests, and without an inbox.
    share: Option<ConnectionShare>,
    state: Mutex<State>,
    rollbacks: OnceLock<TaskTracker>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// Dropped when the commit begins, so that the next message is fetched meanwhile.
    pub(crate) fetch_permit: Option<Arc<dyn Send + Sync>>,
    /// A connection that was waited for before the layers were called.
    pub(crate) connection: Option<ConnectionPermit>,
    /// The messages of the handler's latest call.
    pub(crate) called: Arc<[Message]>,
    /// The messages whose handler has ended its transaction. Its later statements have committed one by one.
    pub(crate) ended: Vec<Message>,
    /// The handler was cancelled while its statement waited for a lock.
    pub(crate) waited_for_lock: bool,
    /// The message whose call failed in a shared transaction.
    pub(crate) failed: Option<Message>,
    /// The latest error of a statement that the inbox repeats.
    pub(crate) store_error: Option<String>,
}

/// Where the handler is, or was when it was cancelled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    NotStarted,
    Running,
    /// It waits in `Context::begin`.
    Beginning,
    Returned,
}

impl Progress {
    pub(crate) fn new(timeout: Duration, share: Option<ConnectionShare>) -> Arc<Self> {
        let threads = TaskTracker::new();
        threads.close();
        Arc::new(Self {
            timer: Timer::new(timeout),
            threads,
            share,
            state: Mutex::default(),
            rollbacks: OnceLock::new(),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits for the right to use a connection. The handler's time does not pass meanwhile.
    pub(crate) async fn connection(&self) -> Option<ConnectionPermit> {
        let reserved = self.state().connection.take();
        if reserved.is_some() {
            return reserved;
        }
        let _paused = self.timer.pause();
        Some(self.share.as_ref()?.acquire().await)
    }

    /// Runs a rollback in a task, which outlives a cancelled call.
    pub(super) fn spawn_rollback(&self, rollback: impl Future<Output = ()> + Send + 'static) {
        if let Ok(runtime) = Handle::try_current() {
            let tasks = self.rollbacks.get_or_init(TaskTracker::new);
            tasks.spawn_on(rollback, &runtime);
            tasks.close();
        }
    }

    /// Waits until the rollbacks have updated [`State::ended`]. The handler's time does not pass meanwhile.
    pub(crate) async fn until_rolled_back(&self, limit: Duration) {
        if let Some(tasks) = self.rollbacks.get() {
            let _paused = self.timer.pause();
            let _ = Box::pin(timeout(limit, tasks.wait())).await;
        }
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Progress").finish_non_exhaustive()
    }
}
