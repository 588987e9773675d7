//! The state of the notifications that a process sends and receives.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

/// The topic of a notification.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Notification {
    /// Events in an outbox.
    Events,
    /// Messages in the queues of the broker in the database.
    Messages,
}

impl Notification {
    /// The channel's name.
    #[cfg(feature = "postgres")]
    pub(crate) const fn channel(self) -> &'static str {
        match self {
            Self::Events => "outbox_events",
            Self::Messages => "outbox_messages",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Notifier {
    /// Tells the own notifications from those of others.
    pub(crate) sender: String,
    events: OutgoingNotifications,
    messages: OutgoingNotifications,
    /// Changes when others have told of events.
    pub(crate) events_committed: watch::Sender<()>,
    /// Whether notifications arrive.
    pub(crate) receiving: AtomicBool,
    pub(crate) listener: Mutex<Weak<ListenerTask>>,
}

/// At most one notification is in flight, and one waits.
#[derive(Debug)]
pub(crate) struct OutgoingNotifications {
    pub(crate) waiting: Arc<Semaphore>,
    pub(crate) in_flight: tokio::sync::Mutex<()>,
    /// The queues that the waiting notification will name.
    pub(crate) queues: Mutex<BTreeSet<String>>,
}

impl Default for OutgoingNotifications {
    fn default() -> Self {
        Self {
            waiting: Arc::new(Semaphore::new(1)),
            in_flight: tokio::sync::Mutex::default(),
            queues: Mutex::default(),
        }
    }
}

/// Listens until it is dropped.
pub(crate) type ListenerTask = AbortOnDropHandle<()>;

impl Default for Notifier {
    fn default() -> Self {
        Self {
            sender: Uuid::new_v4().to_string(),
            events: OutgoingNotifications::default(),
            messages: OutgoingNotifications::default(),
            events_committed: watch::Sender::default(),
            receiving: AtomicBool::default(),
            listener: Mutex::default(),
        }
    }
}

impl Notifier {
    /// Whether other processes can tell this one that there is something for it.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.load(Ordering::Relaxed)
    }

    /// Wakes the relay when it is sent to.
    #[cfg(feature = "replication")]
    pub(crate) fn waker(&self) -> watch::Sender<()> {
        self.events_committed.clone()
    }

    pub(crate) const fn outgoing(&self, notification: Notification) -> &OutgoingNotifications {
        match notification {
            Notification::Events => &self.events,
            Notification::Messages => &self.messages,
        }
    }
}
