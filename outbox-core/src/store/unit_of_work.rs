//! What a bus knows about one transaction of `bus.begin()`: its events, and whether its statements have succeeded.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;

use crate::{
    calls::BusCalls,
    error::StoreError,
    message::row::{OutboxRecord, OutboxRow},
    wake::signal::{Signal, Written},
};

/// The most rows that a transaction keeps for the relay, and the largest payload. The relay reads other rows from the table.
const KEPT_ROWS: usize = 100;
const KEPT_PAYLOAD: usize = 64 << 10;

/// The bus's part of a transaction. The store's transaction type owns it.
pub struct UnitOfWork {
    written: Written,
    calls: Arc<BusCalls>,
    /// The calls that have failed, were cancelled, or still run.
    unfinished: AtomicUsize,
    inserts: Mutex<Vec<Insert>>,
}

/// An INSERT into the outbox of one relay.
struct Insert {
    signal: Arc<Signal>,
    /// `None` if the relay has to read the table.
    row: Option<OutboxRow>,
}

/// How much of a transaction its [`UnitOfWork`] has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// It has seen each event, and no savepoint can have rolled one back.
    Complete,
    /// The transaction can have more events, or fewer.
    Partial,
}

impl UnitOfWork {
    pub(crate) fn new(written: Written, calls: Arc<BusCalls>) -> Self {
        Self {
            written,
            calls,
            unfinished: AtomicUsize::new(0),
            inserts: Mutex::default(),
        }
    }

    /// Runs statements of the transaction, and notes if they fail or are cancelled.
    pub async fn watch<T, E>(&self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        self.unfinished.fetch_add(1, Ordering::SeqCst);
        let value = work.await?;
        self.unfinished.fetch_sub(1, Ordering::SeqCst);
        Ok(value)
    }

    /// Whether each call of [`watch`](Self::watch) has succeeded.
    #[must_use]
    pub fn has_succeeded(&self) -> bool {
        self.unfinished.load(Ordering::SeqCst) == 0
    }

    /// Whether the row of this event can go to the relay without a read.
    pub(crate) fn can_keep(&self, signal: &Signal, record: &OutboxRecord) -> bool {
        signal.wants_row()
            && record.payload.len() <= KEPT_PAYLOAD
            && self.inserts.lock().len() < KEPT_ROWS
    }

    pub(crate) fn inserted(&self, signal: &Arc<Signal>, row: Option<OutboxRow>) {
        let signal = Arc::clone(signal);
        self.inserts.lock().push(Insert { signal, row });
    }

    /// Awaits the store's `commit`, and tells the relays of this process. Calls `notify` if the leader is in another process.
    pub async fn commit(
        &self,
        coverage: Coverage,
        commit: impl Future<Output = Result<(), StoreError>>,
        notify: impl FnOnce(),
    ) -> Result<(), StoreError> {
        self.calls.commit.start().end(commit.await)?;
        let is_complete = coverage == Coverage::Complete && self.has_succeeded();
        let mut has_remote_leader = !is_complete && self.written.committed();
        for Insert { signal, row } in std::mem::take(&mut *self.inserts.lock()) {
            has_remote_leader |= match row {
                Some(row) if is_complete => signal.offer(row),
                _ => signal.committed(),
            };
        }
        if has_remote_leader {
            notify();
        }
        Ok(())
    }
}

impl fmt::Debug for UnitOfWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnitOfWork").finish_non_exhaustive()
    }
}
