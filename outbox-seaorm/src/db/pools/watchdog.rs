//! Cancels abandoned statements on sessions that also serve other clients: behind a pooler, and in the user's pool.
//!
//! There, a session that outbox remembers may belong to another client by now. So each statement of outbox begins with a
//! *tag*: a comment that states the statement time-out. A statement with this tag is outbox's, and its caller has stopped
//! waiting once the statement is older than the time-out.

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

use super::{monitor::Monitor, session::SessionFilter};
use crate::{
    db::{error::DatabaseError, opaque::Opaque, pool_role::PoolRole},
    task::detach,
};

/// The shortest pause between two checks of an abandoned statement.
pub(super) const MIN_CHECK_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause between two checks of an abandoned statement.
pub(super) const MAX_CHECK_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Watchdog {
    pub(super) monitor: Opaque<Monitor>,
    pub(super) tag: String,
    statement_timeout: Duration,
    /// The time at which a statement was last abandoned. It is `None` while no task looks for overdue statements.
    abandoned_at: Mutex<Option<Instant>>,
}

impl Watchdog {
    pub(super) fn new(monitor: Opaque<Monitor>, statement_timeout: Duration) -> Self {
        Self {
            monitor,
            tag: format!("/* outbox timeout={}ms */ ", statement_timeout.as_millis()),
            statement_timeout,
            abandoned_at: Mutex::default(),
        }
    }

    /// Reports that a tagged statement may be running without a caller. A task then cancels overdue statements, until
    /// twice the statement time-out has passed since the last report.
    pub(super) fn watch(self: &Arc<Self>) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let previous_report = self.abandoned_at.lock().replace(Instant::now());
        if previous_report.is_none() {
            let pause = (self.statement_timeout / 6).clamp(MIN_CHECK_PAUSE, MAX_CHECK_PAUSE);
            detach(&runtime, patrol(Arc::downgrade(self), pause));
        }
    }

    /// Waits for `work`, which runs in a handler's transaction. After `patience`, cancels the statement that delays the
    /// work, and repeats that until the work ends.
    pub(crate) async fn cancel_after<T>(
        &self,
        mut patience: Duration,
        session: &SessionFilter,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            if let Ok(done) = timeout(patience, &mut work).await {
                return done;
            }
            // `work` is not polled during the cancellation. So it cannot end the transaction, after which a pooler would
            // give the session to another client.
            log_failure(&session.cancel(&self.monitor, PoolRole::Handlers).await);
            patience = MIN_CHECK_PAUSE;
        }
    }

    async fn cancel_overdue(&self) -> Result<(), DbErr> {
        let overdue = SessionFilter::older_than(&self.monitor, &self.tag, self.statement_timeout)?;
        // A tagged statement is outbox's own, so it can be a write outside a transaction, which commits as it ends. The
        // role `System` selects the cautious rule that does not interrupt such a commit.
        overdue.cancel(&self.monitor, PoolRole::System).await
    }
}

/// Calls [`Watchdog::watch`] when it is dropped, unless it was disarmed. It notices a caller that is cancelled while a
/// tagged statement runs.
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

/// Cancels overdue statements after each `pause`, until no statement has been abandoned for twice the statement time-out.
async fn patrol(watchdog: Weak<Watchdog>, pause: Duration) {
    loop {
        sleep(pause).await;
        let Some(watchdog) = watchdog.upgrade() else {
            return;
        };
        log_failure(&watchdog.cancel_overdue().await);
        let is_old = |report: &mut Instant| report.elapsed() / 2 > watchdog.statement_timeout;
        if watchdog.abandoned_at.lock().take_if(is_old).is_some() {
            return;
        }
    }
}

/// Logs a failed attempt to end a statement. The callers try again later.
pub(super) fn log_failure(attempt: &Result<(), DbErr>) {
    if let Err(error) = attempt {
        tracing::debug!(error = %DatabaseError::from(error), "an abandoned statement could not be ended");
    }
}
