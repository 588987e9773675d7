//! Whether the consumers' database can be reached.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{periods::Periods, policy::Backoff, store::Store, telemetry::OutageLog};

const RETRY: Backoff = Backoff::exponential(Duration::from_millis(200), Duration::from_secs(5));

/// Shared by all consumers of a runtime: while the database is down they stop pulling.
#[derive(Debug, Clone)]
pub(crate) struct DatabaseWatch {
    /// Why the database is down.
    reason: Arc<watch::Sender<Option<String>>>,
    heartbeats: Arc<Mutex<Option<Streak>>>,
}

/// Heartbeats of the runtime without a gap.
#[derive(Debug, Clone, Copy)]
struct Streak {
    first: Instant,
    last: Instant,
}

impl Streak {
    fn continues(&self) -> bool {
        self.last.elapsed() < Periods::current().silent
    }
}

impl Default for DatabaseWatch {
    fn default() -> Self {
        Self {
            reason: Arc::new(watch::Sender::new(None)),
            heartbeats: Arc::default(),
        }
    }
}

impl DatabaseWatch {
    /// The database has stored a heartbeat of the runtime.
    pub(crate) fn heartbeat_stored(&self) {
        let now = Instant::now();
        let mut streak = self.heartbeats.lock();
        let first = streak.filter(Streak::continues).map_or(now, |it| it.first);
        *streak = Some(Streak { first, last: now });
    }

    /// For how long the database is known to have stored heartbeats. The time before the runtime's start is unknown.
    pub(crate) fn uptime(&self) -> Duration {
        let streak = self.heartbeats.lock().filter(Streak::continues);
        streak.map(|it| it.first.elapsed()).unwrap_or_default()
    }

    /// A connection outside the handlers' pool failed.
    pub(crate) fn mark_down(&self, reason: impl std::fmt::Display) {
        self.reason
            .send_if_modified(|known| known.replace(reason.to_string()).is_none());
    }

    /// Why the consumers wait.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// It answered.
    pub(crate) fn mark_up(&self) {
        self.reason.send_replace(None);
    }

    /// Whether it can be reached, as far as is known.
    pub(crate) fn is_up(&self) -> bool {
        self.reason.borrow().is_none()
    }

    /// Waits until it can be reached.
    pub(crate) async fn until_up(&self) {
        let mut watch = self.reason.subscribe();
        // The sender lives as long as `self`.
        let _ = watch.wait_for(Option::is_none).await;
    }

    /// Waits until it cannot be reached.
    pub(crate) async fn until_down(&self) {
        let mut watch = self.reason.subscribe();
        let _ = watch.wait_for(Option::is_some).await;
    }

    /// Asks a database that is down until it answers, for as long as `stop` is not cancelled.
    pub(crate) async fn guard<S: Store>(self, store: S, stop: CancellationToken) {
        let mut watch = self.reason.subscribe();
        let mut outage = OutageLog::new("the consumers' database");
        loop {
            tokio::select! {
                down = watch.wait_for(Option::is_some) => if down.is_err() { return },
                () = stop.cancelled() => return,
                // A heartbeat now and then: a connection that is cut for being idle must not
                // look like an outage at the next failure.
                () = sleep(Periods::current().database_ping) => {}
            }
            while let Err(error) = store.ping().await {
                self.mark_down(crate::telemetry::Chain(&error));
                outage.failed("consumers", &error);
                tokio::select! {
                    () = sleep(RETRY.delay(outage.failures())) => {}
                    () = stop.cancelled() => return,
                }
            }
            outage.worked("consumers");
            self.mark_up();
        }
    }
}
