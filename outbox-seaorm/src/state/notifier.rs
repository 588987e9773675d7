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
    /// An outbox has new events.
    Events,
    /// Queues of the broker in the database have new messages.
    Messages,
}

impl Notification {
    /// Returns the name of the channel for `LISTEN` and `NOTIFY`.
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
    /// The random id that this process puts into its notifications, so that its listener can ignore them.
    pub(crate) sender: String,
    events: OutgoingNotifications,
    messages: OutgoingNotifications,
    /// The signal for the relay that another process may have committed events.
    pub(crate) events_committed: watch::Sender<()>,
    /// The listener sets this flag while notifications reach this process.
    pub(crate) receiving: AtomicBool,
    pub(crate) listener: Mutex<Weak<ListenerTask>>,
}

/// The notifications of one topic that are being sent. At most one is being sent and holds `in_flight`. At most one
/// more waits behind it, and holds the permit of `waiting`.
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

/// The task that receives notifications. Dropping the handle ends the task.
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
    /// Returns whether the notifications of other processes reach this process. If they do not, it has to poll more often.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.load(Ordering::Relaxed)
    }

    /// Returns a sender that wakes the relay of this process.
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
