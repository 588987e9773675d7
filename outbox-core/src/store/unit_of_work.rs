//! Tracks one transaction of `bus.begin()`: which events the transaction has written, and whether its statements have
//! succeeded. After the commit, the tracked events go to the relay.

use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;

use super::{begin_rule::Chunk, preparation::BeginOptions};
use crate::{
    calls::BusCalls,
    error::StoreError,
    message::row::{OutboxRecord, OutboxRow},
    wake::signal::{LeaderLocation, WakeSignal, WriteSnapshot},
};

/// The most rows that a transaction keeps in memory for the relay. The relay reads further rows from the table.
const KEPT_ROWS: usize = 100;
/// The largest payload, in bytes, of a row that a transaction keeps in memory for the relay.
const KEPT_PAYLOAD: usize = 64 << 10;

/// Records the events that one transaction of `bus.begin()` has inserted, and whether its statements have succeeded.
/// The commit uses this record to pass the events to the relay. The store's transaction type owns it.
pub struct UnitOfWork {
    writes_at_begin: WriteSnapshot,
    calls: Arc<BusCalls>,
    /// The number of calls of `watch` that have failed, were cancelled, or still run.
    unfinished: AtomicUsize,
    inserts: Mutex<Vec<Insert>>,
    /// The value behind [`while_open`](Self::while_open). Most transactions never create it.
    open: OnceLock<Arc<()>>,
    /// This is `None` unless a long job has begun the transaction.
    pub(crate) chunk: Option<Chunk>,
    options: BeginOptions,
}

/// An INSERT into the outbox of one relay.
struct Insert {
    signal: Arc<WakeSignal>,
    /// The inserted row, or `None` if the relay has to read the row from the table.
    row: Option<OutboxRow>,
}

/// Whether a [`UnitOfWork`] knows exactly which events its transaction commits. Only then may the relay take the events
/// from memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// The unit of work has seen each event, and no savepoint can have rolled an event back.
    Complete,
    /// The transaction can contain more or fewer events than the unit of work has seen.
    Partial,
}

impl UnitOfWork {
    pub(crate) fn new(
        writes_at_begin: WriteSnapshot,
        calls: Arc<BusCalls>,
        chunk: Option<Chunk>,
        options: BeginOptions,
    ) -> Self {
        Self {
            writes_at_begin,
            calls,
            unfinished: AtomicUsize::new(0),
            inserts: Mutex::default(),
            open: OnceLock::new(),
            chunk,
            options,
        }
    }

    /// Returns how the transaction has begun.
    #[must_use]
    pub const fn options(&self) -> BeginOptions {
        self.options
    }

    /// Returns a reference that can be upgraded until the transaction has ended.
    #[must_use]
    pub fn while_open(&self) -> Weak<()> {
        Arc::downgrade(self.open.get_or_init(Arc::default))
    }

    /// Runs statements of the transaction, and notes if they fail or are cancelled.
    pub async fn watch<T, E>(&self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        self.unfinished.fetch_add(1, Ordering::SeqCst);
        let value = work.await?;
        self.unfinished.fetch_sub(1, Ordering::SeqCst);
        Ok(value)
    }

    /// Returns whether each call of [`watch`](Self::watch) has succeeded.
    #[must_use]
    pub fn has_succeeded(&self) -> bool {
        self.unfinished.load(Ordering::SeqCst) == 0
    }

    /// Returns whether the transaction should keep the row of this event in memory. The commit passes a kept row to the
    /// relay, which then need not read the row from the table.
    ///
    /// Call this method once per event. It also counts the event towards the publish rate in `signal`, because the
    /// relay takes rows from memory only while that rate is low.
    pub(crate) fn can_keep(&self, signal: &WakeSignal, record: &OutboxRecord) -> bool {
        signal.wants_row()
            && record.payload.len() <= KEPT_PAYLOAD
            && self.inserts.lock().len() < KEPT_ROWS
    }

    pub(crate) fn inserted(&self, signal: &Arc<WakeSignal>, row: Option<OutboxRow>) {
        let signal = Arc::clone(signal);
        self.inserts.lock().push(Insert { signal, row });
    }

    /// Fails if the transaction belongs to a long job, and has saved no checkpoint. It must then roll back.
    pub fn check_commit(&self) -> Result<(), StoreError> {
        self.chunk.as_ref().map_or(Ok(()), Chunk::check_commit)
    }

    /// Awaits the store's `commit`, and wakes the relays of this process. Calls `notify` if the leading relay of a
    /// written outbox is in another process, so that the store can wake that process.
    pub async fn commit(
        &self,
        coverage: Coverage,
        commit: impl Future<Output = Result<(), StoreError>>,
        notify: impl FnOnce(),
    ) -> Result<(), StoreError> {
        self.calls.commit.start().end(commit.await)?;
        if self.wake_relays(coverage) == LeaderLocation::Elsewhere {
            notify();
        }
        Ok(())
    }

    /// Passes the rows that were kept in memory to their relays. For all other rows, wakes the relay to read the table.
    /// Returns `Elsewhere` if a leader in another process has to be notified.
    fn wake_relays(&self, coverage: Coverage) -> LeaderLocation {
        // If the coverage is partial or a statement has failed, `inserts` is unreliable: a kept row may have been
        // rolled back, and the transaction may have written to other outboxes. No row is then passed from memory, and
        // each outbox that was written to since the transaction began has its relay woken.
        let is_complete = coverage == Coverage::Complete && self.has_succeeded();
        let mut leaders = if is_complete {
            LeaderLocation::ThisProcess
        } else {
            self.writes_at_begin.on_commit()
        };
        for Insert { signal, row } in std::mem::take(&mut *self.inserts.lock()) {
            let leader = match row {
                Some(row) if is_complete => signal.offer(row),
                _ => signal.on_commit(),
            };
            leaders = leaders.max(leader);
        }
        leaders
    }
}

impl fmt::Debug for UnitOfWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnitOfWork").finish_non_exhaustive()
    }
}
