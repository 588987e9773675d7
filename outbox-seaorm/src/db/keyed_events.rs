//! Gives the events of a key the order of their commits, wherever their transactions have waited for each other.
//!
//! The relay publishes by `seq`, which an event gets at its INSERT. A transaction can publish, then wait for a row, and
//! commit after a transaction with a higher `seq`. So if a statement may have followed an event with a key, the commit
//! *renumbers* the transaction's events with a key. The transaction has all its locks by then.
//!
//! Code can publish through the driver's own transaction, which does not lead back to outbox's. Such an INSERT is noted in
//! each transaction that was *lent* in the same task, together with the transaction's identity on the server. The server
//! then renumbers it only in the right one.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use tokio::task;

use super::dialect::{Dialect, KeyedInsert};

/// The INSERTs of events with a key in one transaction that outbox commits.
#[derive(Debug, Default)]
pub(crate) struct KeyedEvents {
    inserts: Mutex<Vec<KeyedInsert>>,
    is_overtakable: AtomicBool,
}

impl KeyedEvents {
    pub(crate) fn add(&self, insert: KeyedInsert) {
        if insert.owner.is_some() {
            // outbox does not see what follows on the driver's transaction.
            self.is_overtakable.store(true, Ordering::Relaxed);
        }
        self.inserts.lock().push(insert);
    }

    /// Notes that a statement may have waited for another transaction, after the events so far.
    pub(crate) fn note_statement(&self) {
        if !self.inserts.lock().is_empty() {
            self.is_overtakable.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the statements that must precede the commit. There are none if no transaction can have overtaken this one.
    pub(crate) fn renumbering(&self, dialect: &dyn Dialect) -> Vec<String> {
        let mut inserts = std::mem::take(&mut *self.inserts.lock());
        let is_needed = self.is_overtakable.load(Ordering::Relaxed);
        let Some(renumbering) = dialect.renumbering().filter(|_| is_needed) else {
            return Vec::new();
        };
        // The sort is stable, so the events of a table keep their order.
        inserts.sort_by(|a, b| a.table.name.cmp(&b.table.name));
        let tables = inserts.chunk_by(|a, b| a.table == b.table);
        tables.flat_map(renumbering.statements).collect()
    }
}

/// The open transactions on which code can publish unseen.
#[derive(Default)]
pub(crate) struct LentTransactions(Mutex<Vec<Loan>>);

struct Loan {
    /// This is `None` in `block_on`.
    task: Option<task::Id>,
    events: Weak<KeyedEvents>,
}

impl LentTransactions {
    /// Notes that the current task has the driver's transaction behind `events`.
    pub(crate) fn add(&self, events: &Arc<KeyedEvents>) {
        let task = task::try_id();
        let events = Arc::downgrade(events);
        let mut loans = self.0.lock();
        let is_replaced = |loan: &Loan| loan.task == task && loan.events.ptr_eq(&events);
        loans.retain(|loan| loan.events.strong_count() > 0 && !is_replaced(loan));
        loans.push(Loan { task, events });
    }

    pub(crate) fn of_current_task(&self) -> Vec<Arc<KeyedEvents>> {
        let task = task::try_id();
        let loans = self.0.lock();
        let own = loans.iter().filter(|loan| loan.task == task);
        own.filter_map(|loan| loan.events.upgrade()).collect()
    }
}
