//! A message that may have crashed its process is isolated: it runs while no other handler of the runtime does.
//!
//! Only a crash during an isolated run counts towards `max_crashes`, because only then the cause is certain. A crash
//! shows as an attempt that stays open in the attempt log (`attempt_log.rs`).

use std::{sync::Arc, time::Duration};

use futures_util::future::Either;
use tokio::{
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    time::{error::Elapsed, timeout},
};

/// The lock that each handler of a runtime holds while it runs: as a writer if its message is isolated, and otherwise
/// as a reader.
#[derive(Debug, Clone)]
pub(super) struct IsolationLock {
    lock: Arc<RwLock<()>>,
    /// The time after which each call should have ended. It exceeds the time-out of each handler.
    longest_call: Duration,
}

/// How a message holds the [`IsolationLock`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockAccess {
    /// The message runs beside other messages.
    Shared,
    /// The message runs while no other handler does.
    Isolated,
}

pub(super) struct IsolationGuard<'a> {
    _guard: Option<Either<RwLockReadGuard<'a, ()>, RwLockWriteGuard<'a, ()>>>,
}

impl IsolationLock {
    pub(super) fn new(longest_call: Duration) -> Self {
        let lock = Arc::default();
        Self { lock, longest_call }
    }

    /// Waits until a message can run. Fails if the message is isolated, and the other handlers do not end in time.
    ///
    /// Tokio's lock is fair: an isolated message waits only for the handlers that came before it.
    pub(super) async fn enter(&self, access: LockAccess) -> Result<IsolationGuard<'_>, Elapsed> {
        let guard = match access {
            LockAccess::Isolated => {
                let exclusive = timeout(self.longest_call, self.lock.write()).await?;
                Some(Either::Right(exclusive))
            }
            LockAccess::Shared => {
                // An isolated message can take `longest_call` twice: once to wait for the lock, and once to run.
                let limit = self.longest_call * 2;
                let shared = timeout(limit, self.lock.read()).await.ok();
                if shared.is_none() {
                    tracing::error!(
                        waited = ?limit,
                        "an isolated message does not end, perhaps because its handler blocks its thread; other \
                         messages continue"
                    );
                }
                shared.map(Either::Left)
            }
        };
        Ok(IsolationGuard { _guard: guard })
    }
}
