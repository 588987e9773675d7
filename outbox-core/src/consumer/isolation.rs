//! Isolation: a message that may have crashed its process runs while no other handler of the runtime does.
//!
//! Only a crash during such a run counts towards `max_crashes`.
//!
//! A start without an end in the attempt log means a crash. A first delivery with `tx` records no start, which saves a commit.

use std::{sync::Arc, time::Duration};

use futures_util::future::Either;
use tokio::{
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    time::timeout,
};

/// Shared by all consumers of a runtime.
#[derive(Debug, Clone)]
pub(super) struct IsolationLock {
    lock: Arc<RwLock<()>>,
    /// Longer than the time-out of each handler.
    longest: Duration,
}

pub(super) struct IsolationGuard<'a> {
    _guard: Option<Either<RwLockReadGuard<'a, ()>, RwLockWriteGuard<'a, ()>>>,
}

impl IsolationLock {
    pub(super) fn new(longest: Duration) -> Self {
        let lock = Arc::default();
        Self { lock, longest }
    }

    /// Waits until a message can run. `None` if it is `isolated`, and other handlers do not end.
    ///
    /// Tokio's lock is fair: an isolated message waits only for the handlers that came before it.
    pub(super) async fn enter(&self, isolated: bool) -> Option<IsolationGuard<'_>> {
        let guard = if isolated {
            let guard = timeout(self.longest, self.lock.write()).await.ok()?;
            Some(Either::Right(guard))
        } else {
            // The isolated message first waits, and then runs.
            let guard = timeout(self.longest * 2, self.lock.read()).await.ok();
            if guard.is_none() {
                tracing::error!(waited = ?self.longest * 2, "an isolated message does not end, perhaps because its handler blocks its thread; other messages continue");
            }
            guard.map(Either::Left)
        };
        Some(IsolationGuard { _guard: guard })
    }
}
