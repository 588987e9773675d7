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
    pub(super) const fn channel(self) -> &'static str {
        match self {
            Self::Events => "outbox_events",
            Self::Messages => "outbox_messages",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Notifier {
    /// Tells the own notifications from those of others.
    pub(super) sender: String,
    events: Sending,
    messages: Sending,
    /// Changes when others have told of events.
    pub(super) heard: watch::Sender<()>,
    /// Whether notifications arrive.
    pub(super) arrive: AtomicBool,
    pub(super) listener: Mutex<Weak<Listener>>,
}

/// At most one notification is in flight, and one waits.
#[derive(Debug)]
pub(super) struct Sending {
    pub(super) waiting: Arc<Semaphore>,
    pub(super) in_flight: tokio::sync::Mutex<()>,
    /// The queues that the waiting notification will name.
    pub(super) queues: Mutex<BTreeSet<String>>,
}

impl Default for Sending {
    fn default() -> Self {
        Self {
            waiting: Arc::new(Semaphore::new(1)),
            in_flight: tokio::sync::Mutex::default(),
            queues: Mutex::default(),
        }
    }
}

/// Listens until it is dropped.
pub(crate) type Listener = AbortOnDropHandle<()>;

impl Default for Notifier {
    fn default() -> Self {
        Self {
            sender: Uuid::new_v4().to_string(),
            events: Sending::default(),
            messages: Sending::default(),
            heard: watch::Sender::default(),
            arrive: AtomicBool::default(),
            listener: Mutex::default(),
        }
    }
}

impl Notifier {
    /// Whether other processes can tell this one that there is something for it.
    pub(crate) fn arrive(&self) -> bool {
        self.arrive.load(Ordering::Relaxed)
    }

    /// Wakes the relay when it is sent to.
    #[cfg(feature = "replication")]
    pub(crate) fn waker(&self) -> watch::Sender<()> {
        self.heard.clone()
    }

    pub(super) const fn sending(&self, notification: Notification) -> &Sending {
        match notification {
            Notification::Events => &self.events,
            Notification::Messages => &self.messages,
        }
    }
}
