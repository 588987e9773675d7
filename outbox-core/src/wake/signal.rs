//! Carries the news of writes and commits from the publishers of a process to its relay.
//!
//! Each target has one [`WakeSignal`]. Publishers increase its counters. The relay compares the counters with their earlier
//! values to learn what has happened.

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

use super::{
    publish_rate::PublishRate,
    unread::{CommitKind, UnreadEvents},
};
use crate::message::row::OutboxRow;

/// The most committed rows that can wait in memory for the relay (see [`WakeSignal::offer`]). The relay reads further
/// rows from the table.
const MAX_OFFERED_ROWS: usize = 256;

/// The state that the publishers of one target share with the target's relay in this process.
#[derive(Debug, Default)]
pub(crate) struct WakeSignal {
    notify: Notify,
    /// The number of commits that have woken the relay, from any process.
    wakes: AtomicU64,
    /// The number of wakes that other processes have caused.
    notifications: AtomicU64,
    /// The number of writes to the outbox by this process, committed or not.
    writes: AtomicU64,
    /// The number of writes in transactions whose commit does not wake the relay.
    silent_writes: AtomicU64,
    pub(crate) unread: Mutex<UnreadEvents>,
    /// `true` while the relay of this process is the leader.
    is_leader: AtomicBool,
    /// The committed rows that the relay can take without a read. The value is `None` while the relay accepts no offers.
    offered: Mutex<Option<Vec<OutboxRow>>>,
    publish_rate: Mutex<PublishRate>,
}

/// The counters of a [`WakeSignal`] at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SignalCounts {
    pub(crate) wakes: u64,
    pub(crate) notifications: u64,
    pub(crate) silent_writes: u64,
}

/// Where the leading relay runs. If a commit has written to several targets, the maximum of their values counts. So one
/// leader that runs `Elsewhere` is enough to cause a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[must_use = "a leader in another process needs a notification"]
pub(crate) enum LeaderLocation {
    /// The leader runs in this process, and has been woken.
    ThisProcess,
    /// The leader, if there is one, runs in another process. Only a notification through the database wakes that leader.
    Elsewhere,
}

impl WakeSignal {
    /// Wakes the relay of this process after a commit of this process.
    pub(crate) fn on_commit(&self) -> LeaderLocation {
        self.wake();
        if self.is_leader.load(Ordering::Relaxed) {
            LeaderLocation::ThisProcess
        } else {
            LeaderLocation::Elsewhere
        }
    }

    /// Marks the relay of this process as the leader, until the returned guard is dropped.
    pub(crate) fn lead(self: &Arc<Self>) -> impl Drop + Send + use<> {
        struct LeaderGuard(Arc<WakeSignal>);
        impl Drop for LeaderGuard {
            fn drop(&mut self) {
                self.0.is_leader.store(false, Ordering::Relaxed);
            }
        }
        self.is_leader.store(true, Ordering::Relaxed);
        LeaderGuard(Arc::clone(self))
    }

    /// Lets the transactions of this process [offer](Self::offer) their rows, until the returned guard is dropped.
    pub(crate) fn accept_offers(self: &Arc<Self>) -> impl Drop + Send + use<> {
        struct OfferGuard(Arc<WakeSignal>);
        impl Drop for OfferGuard {
            fn drop(&mut self) {
                *self.0.offered.lock() = None;
            }
        }
        *self.offered.lock() = Some(Vec::new());
        OfferGuard(Arc::clone(self))
    }

    /// Counts an event that is about to be inserted. Returns `true` if the transaction should pass the inserted row to
    /// [`Self::offer`] after its commit: the relay accepts such rows, and this process publishes at a low rate.
    pub(crate) fn wants_row(&self) -> bool {
        let accepts_offers = self.offered.lock().is_some();
        accepts_offers && self.publish_rate.lock().is_low_after_event(Instant::now())
    }

    /// Passes a committed row to the relay, which saves the relay a read. If the relay cannot take the row, wakes the relay
    /// to read the table.
    pub(crate) fn offer(&self, row: OutboxRow) -> LeaderLocation {
        let mut offered = self.offered.lock();
        let Some(rows) = offered
            .as_mut()
            .filter(|rows| rows.len() < MAX_OFFERED_ROWS)
        else {
            return self.on_commit();
        };
        rows.push(row);
        self.notify.notify_one();
        LeaderLocation::ThisProcess
    }

    pub(crate) fn take_offered(&self) -> Vec<OutboxRow> {
        self.offered
            .lock()
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Wakes the relay, because another process has sent a notification of a commit.
    pub(crate) fn on_notification(&self) {
        self.notifications.fetch_add(1, Ordering::Release);
        self.wake();
    }

    /// Makes the relay read the outbox as soon as it can.
    pub(crate) fn wake(&self) {
        self.wakes.fetch_add(1, Ordering::Release);
        self.notify.notify_one();
    }

    /// Records that an open transaction writes these events. If the transaction's commit will not wake the relay
    /// ([`CommitKind::Silent`]), the relay begins to poll for the events.
    pub(crate) fn record_write(&self, ids: impl Iterator<Item = Uuid>, commit: CommitKind) {
        self.writes.fetch_add(1, Ordering::Release);
        if self.is_leader.load(Ordering::Relaxed) {
            self.unread.lock().add(ids, commit);
        }
        if commit == CommitKind::Silent {
            self.silent_writes.fetch_add(1, Ordering::Release);
            self.notify.notify_one();
        }
    }

    pub(crate) fn counts(&self) -> SignalCounts {
        SignalCounts {
            wakes: self.wakes.load(Ordering::Acquire),
            notifications: self.notifications.load(Ordering::Acquire),
            silent_writes: self.silent_writes.load(Ordering::Acquire),
        }
    }

    /// Resolves after the next signal, or at once if a signal has arrived since the last call.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

/// Wakes each of these relays after a commit. Returns `Elsewhere` if any of them is not the leader.
pub(crate) fn wake_after_commit<'a>(
    signals: impl Iterator<Item = &'a WakeSignal>,
) -> LeaderLocation {
    let leaders = signals.map(WakeSignal::on_commit);
    leaders.max().unwrap_or(LeaderLocation::ThisProcess)
}

/// The name of a target, and the signal to the relay of the target's outbox.
#[derive(Clone)]
pub(crate) struct TargetOutbox {
    pub(crate) target: Arc<str>,
    pub(crate) signal: Arc<WakeSignal>,
}

/// The signals of all targets of a bus, by the name of the target.
#[derive(Debug, Default)]
pub(crate) struct WakeSignals(Mutex<HashMap<Arc<str>, Arc<WakeSignal>>>);

impl WakeSignals {
    pub(crate) fn outbox(&self, target: Arc<str>) -> TargetOutbox {
        let mut signals = self.0.lock();
        let signal = Arc::clone(signals.entry(Arc::clone(&target)).or_default());
        TargetOutbox { target, signal }
    }
}

/// How many writes this process had made to each outbox when a transaction began. If a count is higher at the commit,
/// the transaction may have written to that outbox, so its relay is woken.
pub(crate) struct WriteSnapshot(Vec<WriteCount>);

struct WriteCount {
    signal: Arc<WakeSignal>,
    writes: u64,
}

impl WriteSnapshot {
    pub(crate) fn take<'a>(signals: impl Iterator<Item = &'a Arc<WakeSignal>>) -> Self {
        let counts = signals.map(|signal| WriteCount {
            signal: Arc::clone(signal),
            writes: signal.writes.load(Ordering::Acquire),
        });
        Self(counts.collect())
    }

    /// Wakes the relay of each outbox that has been written to since the snapshot.
    ///
    /// The write can also come from a concurrent transaction. The relay then makes one needless read.
    pub(crate) fn on_commit(&self) -> LeaderLocation {
        let has_changed =
            |count: &&WriteCount| count.signal.writes.load(Ordering::Acquire) != count.writes;
        let changed = self.0.iter().filter(has_changed);
        wake_after_commit(changed.map(|count| &*count.signal))
    }
}
