//! A message that may have crashed its process is isolated: it runs while no other handler of the runtime does.
//!
//! Only a crash during an isolated run counts towards `max_crashes`, because only then the cause is certain. A crash
//! shows as an attempt that stays open in the attempt log (`attempt_log.rs`).
//!
//! During a long isolation, the runtime fetches nothing and returns its other messages, so that other processes handle them.
//! A job with a checkpoint neither stays isolated nor delays an isolation beyond its next chunk (`checkpoint.rs`).

use std::{sync::Arc, time::Duration};

use futures_util::future::Either;
use tokio::{
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, watch},
    time::{Instant, error::Elapsed, sleep_until, timeout},
};

/// An isolation is *long* after this time. For a shorter one, waiting is cheaper than a redelivery.
const LONG: Duration = Duration::from_secs(2);

/// The lock that each handler of a runtime holds while it runs: as a writer if its message is isolated, and otherwise
/// as a reader.
#[derive(Debug, Clone)]
pub(super) struct IsolationLock {
    lock: Arc<RwLock<()>>,
    /// The value is `None` while no isolated message has the lock or waits for it.
    isolation: watch::Sender<Option<IsolationPeriod>>,
    /// The time after which each call should have ended. It exceeds the time-out of each handler.
    longest_call: Duration,
}

/// A time during which at least one isolated message has the lock or waits for it.
#[derive(Debug, Clone, Copy)]
struct IsolationPeriod {
    messages: usize,
    /// The time from which the isolation is long.
    long_from: Instant,
    /// The time by which the latest of the messages should have ended. After it, other messages continue.
    overdue_from: Instant,
}

/// Counts one message in the current [`IsolationPeriod`] until it is dropped.
struct IsolatedMessage<'a>(&'a IsolationLock);

impl Drop for IsolatedMessage<'_> {
    fn drop(&mut self) {
        self.0.isolation.send_modify(|current| {
            if let Some(isolation) = current {
                isolation.messages -= 1;
            }
            current.take_if(|isolation| isolation.messages == 0);
        });
    }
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
    guard: Option<Either<RwLockReadGuard<'a, ()>, RwLockWriteGuard<'a, ()>>>,
    _isolated: Option<IsolatedMessage<'a>>,
}

impl IsolationGuard<'_> {
    /// Ends the isolation of the message, which keeps running.
    pub(super) fn into_shared(self) -> Self {
        let shared = self.guard.map(|guard| match guard {
            Either::Left(shared) => shared,
            Either::Right(exclusive) => exclusive.downgrade(),
        });
        Self {
            guard: shared.map(Either::Left),
            _isolated: None,
        }
    }
}

impl IsolationLock {
    pub(super) fn new(longest_call: Duration) -> Self {
        Self {
            lock: Arc::default(),
            isolation: watch::Sender::default(),
            longest_call,
        }
    }

    /// Returns how long an isolated message can take. It can need `longest_call` twice: to wait for the lock, and to run.
    fn longest_isolation(&self) -> Duration {
        self.longest_call * 2
    }

    fn count_isolated(&self) -> IsolatedMessage<'_> {
        let now = Instant::now();
        self.isolation.send_modify(|current| {
            *current = Some(IsolationPeriod {
                messages: current.map_or(0, |isolation| isolation.messages) + 1,
                long_from: current.map_or(now + LONG, |isolation| isolation.long_from),
                overdue_from: now + self.longest_isolation(),
            });
        });
        IsolatedMessage(self)
    }

    /// Returns whether a long isolation keeps the other messages from running.
    pub(super) fn is_blocking(&self) -> bool {
        self.isolation.borrow().is_some_and(|isolation| {
            (isolation.long_from..isolation.overdue_from).contains(&Instant::now())
        })
    }

    /// Waits until [`is_blocking`](Self::is_blocking) is true.
    pub(super) async fn until_blocking(&self) {
        let mut changes = self.isolation.subscribe();
        loop {
            let current = *changes.borrow_and_update();
            let now = Instant::now();
            match current.filter(|isolation| now < isolation.overdue_from) {
                Some(isolation) if now >= isolation.long_from => return,
                Some(isolation) => sleep_until(isolation.long_from).await,
                // The wait cannot fail, because `self` keeps the sender alive.
                None => drop(changes.changed().await),
            }
        }
    }

    /// Waits until a message can run. Fails if the message is isolated, and the other handlers do not end in time.
    ///
    /// Tokio's lock is fair: an isolated message waits only for the handlers that came before it.
    pub(super) async fn enter(&self, access: LockAccess) -> Result<IsolationGuard<'_>, Elapsed> {
        let isolated = (access == LockAccess::Isolated).then(|| self.count_isolated());
        let guard = match access {
            LockAccess::Isolated => {
                let exclusive = timeout(self.longest_call, self.lock.write()).await?;
                Some(Either::Right(exclusive))
            }
            LockAccess::Shared => {
                let limit = self.longest_isolation();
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
        Ok(IsolationGuard {
            guard,
            _isolated: isolated,
        })
    }
}
