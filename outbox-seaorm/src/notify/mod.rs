//! Tells other processes at once that there is something for them.
//!
//! On PostgreSQL, with LISTEN and NOTIFY. On SQLite, each process watches the counter of commits. A notification that is lost costs
//! the time until the next look. On MariaDB and MySQL, and behind a pooler, there are no notifications, and
//! processes look more often.

#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "sqlite")]
mod sqlite;

use std::{convert::Infallible, sync::Arc, time::Duration};

use sea_orm::DbBackend;
use tokio::{runtime::Handle, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::SeaOrm;
pub(crate) use crate::state::notifier::{ListenerTask, Notification};

/// Notifications of this time become one.
const PAUSE: Duration = Duration::from_millis(5);

impl SeaOrm {
    /// Tells the subscriptions to these queues, in all processes, that they may have messages.
    pub(crate) fn notify_queues(&self, queues: &[&str]) {
        if !queues.is_empty() {
            self.inner.subscriptions.wake(queues);
            self.send_notification(Notification::Messages, queues);
        }
    }

    /// Tells other processes that something was committed.
    pub(crate) fn send_notification(&self, notification: Notification, queues: &[&str]) {
        let Some(runtime) = Handle::try_current()
            .ok()
            .filter(|_| self.dialect().backend() == DbBackend::Postgres)
        else {
            return;
        };
        let sending = self.inner.notifier.outgoing(notification);
        sending
            .queues
            .lock()
            .extend(queues.iter().map(ToString::to_string));
        let waiting = Arc::clone(&sending.waiting);
        let Ok(waiting) = waiting.try_acquire_owned() else {
            // The notification that waits will tell of this commit, too.
            return;
        };
        let store = self.clone();
        runtime.spawn(async move {
            let _in_flight = store.inner.notifier.outgoing(notification).in_flight.lock().await;
            drop(waiting);
            let pause = sleep(PAUSE);
            #[cfg(feature = "postgres")]
            if let Err(error) = postgres::send(&store, notification).await {
                tracing::debug!(%error, "other processes are not told, and find out when they look");
            }
            pause.await;
        });
    }

    /// Calls `wake` whenever others have told of events.
    pub(crate) async fn wake_on_events(&self, wake: impl Fn()) -> Infallible {
        let _listener = self.listener();
        let mut heard = self.inner.notifier.events_committed.subscribe();
        loop {
            // The sender lives as long as `self`.
            let _ = heard.changed().await;
            wake();
        }
    }

    /// Listens to other processes while the result lives.
    pub(crate) fn listener(&self) -> Option<Arc<ListenerTask>> {
        if self.connections.shared() {
            return None;
        }
        let store = self.clone();
        let listening = async move {
            match store.dialect().backend() {
                #[cfg(feature = "postgres")]
                DbBackend::Postgres => postgres::listen(store).await,
                #[cfg(feature = "sqlite")]
                DbBackend::Sqlite => sqlite::listen(store).await,
                _ => {}
            }
        };
        let slot = &self.inner.notifier.listener;
        let mut slot = slot.lock();
        let listener = slot
            .upgrade()
            .unwrap_or_else(|| Arc::new(AbortOnDropHandle::new(tokio::spawn(listening))));
        *slot = Arc::downgrade(&listener);
        Some(listener)
    }

    /// Wakes what waits for such notification in this process.
    fn heard(&self, notification: Notification) {
        match notification {
            Notification::Events => self.inner.notifier.events_committed.send_replace(()),
            Notification::Messages => self.inner.subscriptions.wake_all(),
        }
    }
}
