//! State that the inbox shares with the executor. It outlives a call that a time-out or a layer cancels.

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};

use crate::{
    handler::{Message, Timer},
    store::{ConnectionPermit, ConnectionShare},
};

/// The progress of one delivery.
pub(crate) struct Progress {
    pub(crate) timer: Timer,
    /// `None` in unit tests, and without an inbox.
    share: Option<ConnectionShare>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// Dropped when the commit begins, so that the next message is fetched meanwhile.
    pub(crate) fetch_permit: Option<Arc<dyn Send + Sync>>,
    /// A connection that was waited for before the layers were called.
    pub(crate) connection: Option<ConnectionPermit>,
    /// More than one only behind a retry layer.
    pub(crate) uncommitted: Vec<Uncommitted>,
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

/// A transaction that a handler has received, and that the inbox has not committed. If its inbox rows exist, the handler
/// has committed them.
pub(crate) struct Uncommitted {
    pub(crate) transaction: i64,
    /// The messages of the latest call.
    pub(crate) messages: Arc<[Message]>,
    /// The transaction had ended, so the handler's later statements have committed one by one.
    pub(crate) autocommit: bool,
}

impl Progress {
    pub(crate) fn new(timeout: Duration, share: Option<ConnectionShare>) -> Arc<Self> {
        Arc::new(Self {
            timer: Timer::new(timeout),
            share,
            state: Mutex::default(),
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

    /// Removes a transaction from the uncommitted ones.
    pub(super) fn untrack(&self, transaction: i64) -> Option<Uncommitted> {
        let uncommitted = &mut self.state().uncommitted;
        let index = uncommitted
            .iter()
            .position(|tx| tx.transaction == transaction)?;
        Some(uncommitted.remove(index))
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Progress").finish_non_exhaustive()
    }
}
