//! Cancels abandoned statements on sessions that also serve others: behind a pooler, and in the user's pool.
//!
//! A remembered session can belong to another client by now. So outbox's statements begin with a comment, the tag,
//! that states their time-out. A running statement with this tag is ours, and has no caller after that time.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use sea_orm::DbErr;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

use super::{monitor::Monitor, session::Sessions};
use crate::db::error::DatabaseError;

/// The shortest and the longest pause between two checks of an abandoned statement.
pub(super) const PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));

pub(crate) struct Watchdog {
    pub(super) monitor: Arc<Monitor>,
    pub(super) tag: String,
    timeout: Duration,
    /// When a statement was last abandoned. `None` while no task watches.
    abandoned_at: Mutex<Option<Instant>>,
}

impl Watchdog {
    pub(super) fn new(monitor: Arc<Monitor>, timeout: Duration) -> Self {
        Self {
            monitor,
            tag: format!("/* outbox timeout={}ms */ ", timeout.as_millis()),
            timeout,
            abandoned_at: Mutex::default(),
        }
    }

    /// A tagged statement may run without a caller. Cancels overdue statements for twice the time-out.
    pub(super) fn watch(self: &Arc<Self>) {
        if let Ok(runtime) = Handle::try_current()
            && self.abandoned_at.lock().replace(Instant::now()).is_none()
        {
            let pause = (self.timeout / 6).clamp(PAUSE.0, PAUSE.1);
            runtime.spawn(cancel_overdue(Arc::downgrade(self), pause));
        }
    }

    /// Waits for `work` in a handler's transaction. After `patience`, cancels the statement that delays it.
    pub(crate) async fn cancel_after<T>(
        &self,
        mut patience: Duration,
        session: &Sessions,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            if let Ok(done) = timeout(patience, &mut work).await {
                return done;
            }
            // `work` is not polled meanwhile, so it cannot pass the session on to another client.
            log(&session.cancel(&self.monitor, true).await);
            patience = PAUSE.0;
        }
    }
}

/// Calls [`Watchdog::watch`] when it is dropped, unless it is empty.
pub(crate) struct WatchOnDrop<'a>(pub(super) Option<&'a Arc<Watchdog>>);

impl WatchOnDrop<'_> {
    pub(crate) const fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for WatchOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(watchdog) = self.0 {
            watchdog.watch();
        }
    }
}

async fn cancel_overdue(watchdog: Weak<Watchdog>, pause: Duration) {
    loop {
        sleep(pause).await;
        let Some(it) = watchdog.upgrade() else { return };
        let overdue =
            Sessions::older_than(it.monitor.user.get_database_backend(), &it.tag, it.timeout);
        log(&overdue.cancel(&it.monitor, false).await);
        if it
            .abandoned_at
            .lock()
            .take_if(|at| at.elapsed() / 2 > it.timeout)
            .is_some()
        {
            return;
        }
    }
}

pub(super) fn log(ended: &Result<(), DbErr>) {
    if let Err(error) = ended {
        tracing::debug!(error = %DatabaseError::from(error), "an abandoned statement could not be ended");
    }
}
