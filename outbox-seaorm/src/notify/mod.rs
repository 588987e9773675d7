//! Notifies other processes of new events and messages, so that they need not wait for their next poll.
//!
//! PostgreSQL has `LISTEN` and `NOTIFY`. On SQLite, each process watches the database's counter of commits. A lost
//! notification only delays the work until the next poll. MariaDB, MySQL and connections behind a pooler have no
//! notifications, so processes poll more often there.

#[cfg(feature = "postgres")]
mod postgres;
mod received;
#[cfg(feature = "sqlite")]
mod sqlite;

use std::{sync::Arc, time::Duration};

use sea_orm::Statement;
use tokio::{runtime::Handle, time::sleep};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use crate::state::notifier::{ListenerTask, Notification};
use crate::{
    SeaOrm,
    db::dialect::NotificationMethod,
    task::{detach, spawn},
};

/// The least time between two notifications of one kind. All commits in between share the next notification.
const MIN_INTERVAL: Duration = Duration::from_millis(5);

impl SeaOrm {
    /// Wakes the subscriptions to these queues in all processes, because the queues may have new messages.
    pub(crate) fn notify_queues(&self, queues: &[&str]) {
        if !queues.is_empty() {
            self.inner.subscriptions.wake(queues);
            self.send_notification(Notification::Messages, queues);
        }
    }

    /// Makes the handlers of this process look for cancellations. Returns the query that tells the other processes, if the
    /// database has notifications. Run it before a mark is written, in the mark's transaction.
    pub(crate) fn announce_cancellation(&self) -> Option<Statement> {
        let service = self.service.name().unwrap_or_default();
        self.inner.job_usage.announce(service);
        #[cfg(feature = "postgres")]
        if self.dialect().notification_method() == Some(NotificationMethod::ListenNotify) {
            return Some(postgres::first_cancellation(self));
        }
        None
    }

    /// Notifies other processes of a commit, in the background. At most one notification of each kind is in flight, and one
    /// more waits.
    pub(crate) fn send_notification(&self, notification: Notification, queues: &[&str]) {
        if self.dialect().notification_method() != Some(NotificationMethod::ListenNotify) {
            return;
        }
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let outgoing = self.inner.notifier.outgoing(notification);
        outgoing
            .queues
            .lock()
            .extend(queues.iter().map(ToString::to_string));
        let Ok(waiting) = Arc::clone(&outgoing.waiting).try_acquire_owned() else {
            // Another notification is waiting to be sent, and will cover this commit too.
            return;
        };
        let store = self.clone();
        detach(&runtime, self.inner.background.track(async move {
            let outgoing = store.inner.notifier.outgoing(notification);
            let _in_flight = outgoing.in_flight.lock().await;
            // A commit after this point may be too late for this notification. Releasing the permit lets that commit
            // queue the next notification.
            drop(waiting);
            let interval = sleep(MIN_INTERVAL);
            #[cfg(feature = "postgres")]
            if let Err(error) = postgres::send(&store, notification).await {
                tracing::debug!(%error, "other processes are not told, and find out when they look");
            }
            interval.await;
        }));
    }

    /// Calls `wake` each time a notification says that events may have been committed. Runs until it is dropped.
    pub(crate) async fn wake_on_events(&self, wake: impl Fn()) -> ! {
        let _listener = self.listener();
        let mut events_committed = self.inner.notifier.events_committed.subscribe();
        loop {
            // The wait cannot fail, because `self` owns the channel's sender.
            let _ = events_committed.changed().await;
            wake();
        }
    }

    /// Returns the [`listener`](Self::listener) if it would report a service's first cancellation.
    pub(crate) fn cancellation_listener(&self) -> Option<Arc<ListenerTask>> {
        let has_channels =
            self.dialect().notification_method() == Some(NotificationMethod::ListenNotify);
        has_channels.then(|| self.listener()).flatten()
    }

    /// Returns the task that receives notifications, and starts it if necessary. The task runs while any caller keeps
    /// the result. Returns `None` if outbox may use only the user's pool, because the task would need a separate
    /// connection.
    pub(crate) fn listener(&self) -> Option<Arc<ListenerTask>> {
        if self.connections.shared() {
            return None;
        }
        let store = self.clone();
        let listening = async move {
            match store.dialect().notification_method() {
                #[cfg(feature = "postgres")]
                Some(NotificationMethod::ListenNotify) => postgres::listen(store).await,
                #[cfg(feature = "sqlite")]
                Some(NotificationMethod::CommitCounter) => sqlite::listen(store).await,
                _ => {}
            }
        };
        let mut slot = self.inner.notifier.listener.lock();
        let listener = slot
            .upgrade()
            .unwrap_or_else(|| Arc::new(AbortOnDropHandle::new(spawn(listening))));
        *slot = Arc::downgrade(&listener);
        Some(listener)
    }
}
