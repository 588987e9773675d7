//! How publishers tell the relay that there is something to do.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use uuid::Uuid;

use super::{publish_rate::PublishRate, unread::Unread};
use crate::message::row::OutboxRow;

/// The most rows that wait for the relay to take them.
const OFFERED_ROWS: usize = 256;

/// One target's signal.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    notify: Notify,
    wakes: AtomicU64,
    /// Those wakes that other processes have caused.
    notifications: AtomicU64,
    /// All writes, and those whose commit does not notify.
    touches: AtomicU64,
    silent_touches: AtomicU64,
    pub(crate) unread: Mutex<Unread>,
    /// Whether the relay of this process is the leader.
    is_leader: AtomicBool,
    /// Committed rows that the relay can take without a read. `None` while it takes none.
    offered: Mutex<Option<Vec<OutboxRow>>>,
    publish_rate: Mutex<PublishRate>,
}

/// The signals so far. The relay compares them with those that it has seen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) wakes: u64,
    pub(crate) notifications: u64,
    pub(crate) silent_touches: u64,
}

impl Signal {
    /// Something was committed in this process. Returns whether other processes have to know, since none of this one's
    /// relays is the leader.
    #[must_use]
    pub(crate) fn committed(&self) -> bool {
        self.wake();
        !self.is_leader.load(Ordering::Relaxed)
    }

    /// The relay of this process is the leader until the result is dropped.
    pub(crate) fn lead(self: &Arc<Self>) -> impl Drop + Send + use<> {
        struct Leading(Arc<Signal>);
        impl Drop for Leading {
            fn drop(&mut self) {
                self.0.is_leader.store(false, Ordering::Relaxed);
            }
        }
        self.is_leader.store(true, Ordering::Relaxed);
        Leading(Arc::clone(self))
    }

    /// Transactions of this process [offer](Self::offer) their rows until the result is dropped.
    pub(crate) fn take_rows(self: &Arc<Self>) -> impl Drop + Send + use<> {
        struct Taking(Arc<Signal>);
        impl Drop for Taking {
            fn drop(&mut self) {
                *self.0.offered.lock() = None;
            }
        }
        *self.offered.lock() = Some(Vec::new());
        Taking(Arc::clone(self))
    }

    /// Counts an event that is about to be inserted, and returns whether the relay wants its row.
    pub(crate) fn wants_row(&self) -> bool {
        let is_taking = self.offered.lock().is_some();
        is_taking && self.publish_rate.lock().is_low_after_event(Instant::now())
    }

    /// As [`committed`](Self::committed), for a row that the relay need not read.
    #[must_use]
    pub(crate) fn offer(&self, row: OutboxRow) -> bool {
        let mut offered = self.offered.lock();
        let Some(rows) = offered.as_mut().filter(|rows| rows.len() < OFFERED_ROWS) else {
            return self.committed();
        };
        rows.push(row);
        self.notify.notify_one();
        false
    }

    pub(crate) fn take_offered(&self) -> Vec<OutboxRow> {
        self.offered
            .lock()
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Another process has told of a commit.
    pub(crate) fn hear_notification(&self) {
        self.notifications.fetch_add(1, Ordering::Release);
        self.wake();
    }

    /// Something was committed.
    pub(crate) fn wake(&self) {
        self.wakes.fetch_add(1, Ordering::Release);
        self.notify.notify_one();
    }

    /// These events are written in a transaction. `notifies` says whether its commit wakes the relay.
    pub(crate) fn touch(&self, ids: impl Iterator<Item = Uuid>, notifies: bool) {
        self.touches.fetch_add(1, Ordering::Release);
        if self.is_leader.load(Ordering::Relaxed) {
            self.unread.lock().add(ids, notifies);
        }
        if !notifies {
            self.silent_touches.fetch_add(1, Ordering::Release);
            self.notify.notify_one();
        }
    }

    pub(crate) fn seen(&self) -> Seen {
        Seen {
            wakes: self.wakes.load(Ordering::Acquire),
            notifications: self.notifications.load(Ordering::Acquire),
            silent_touches: self.silent_touches.load(Ordering::Acquire),
        }
    }

    /// Resolves after the next signal, or at once if there was one since the last call.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

/// The outbox of a target, and the signal to its relay.
#[derive(Clone)]
pub(crate) struct Outlet {
    pub(crate) target: Arc<str>,
    pub(crate) signal: Arc<Signal>,
}

/// The signals of all targets of a bus.
#[derive(Debug, Default)]
pub(crate) struct Signals(Mutex<HashMap<Arc<str>, Arc<Signal>>>);

impl Signals {
    pub(crate) fn outlet(&self, target: Arc<str>) -> Outlet {
        let mut signals = self.0.lock();
        let signal = Arc::clone(signals.entry(Arc::clone(&target)).or_default());
        Outlet { target, signal }
    }
}

/// The relays for which a transaction has written events.
pub(crate) struct Written(Vec<(Arc<Signal>, u64)>);

impl Written {
    /// None so far.
    pub(crate) fn since_now<'a>(signals: impl Iterator<Item = &'a Arc<Signal>>) -> Self {
        let touches = |signal: &Arc<Signal>| signal.touches.load(Ordering::Acquire);
        Self(
            signals
                .map(|signal| (Arc::clone(signal), touches(signal)))
                .collect(),
        )
    }

    /// The transaction was committed. Returns whether other processes have to know.
    #[must_use]
    pub(crate) fn committed(&self) -> bool {
        // Transactions at the same time may have touched a signal as well: its relay looks once too often then.
        let written = self
            .0
            .iter()
            .filter(|(signal, touches)| signal.touches.load(Ordering::Acquire) != *touches);
        let others = written.filter(|(signal, _)| signal.committed());
        others.count() > 0
    }
}
