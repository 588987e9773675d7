//! Gives the events of a key the order of their commits, wherever their transactions have waited for each other.
//!
//! The relay publishes by `seq`, which an event gets at its INSERT. A transaction can publish, then wait for a row, and
//! commit after a transaction with a higher `seq`. So if a statement may have followed an event with a key, the commit
//! *renumbers* the transaction's events with a key. The transaction has all its locks by then.
//!
//! Code can publish through the driver's own transaction, which does not lead back to outbox's. Such an INSERT is noted in
//! each transaction that was *lent* in the same task by a bus on the same pool, together with the transaction's identity on the server. The server
//! then renumbers it only in the right one.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use sea_orm::DatabaseConnection;
use tokio::task;

use super::{dialect::KeyedInsert, upstream::sqlx_pool};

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

    /// Returns the INSERTs that the commit must renumber. There are none if no transaction can have overtaken this one.
    pub(crate) fn take_overtakable(&self) -> Vec<KeyedInsert> {
        if !self.is_overtakable.load(Ordering::Relaxed) {
            return Vec::new();
        }
        std::mem::take(&mut *self.inserts.lock())
    }
}

/// The open transactions on which code can publish unseen. The list is global, because the code can use another bus.
static LOANS: Mutex<Vec<Loan>> = Mutex::new(Vec::new());

struct Loan {
    borrower: Borrower,
    events: Weak<KeyedEvents>,
}

/// A task, and the pool of the bus that it uses.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Borrower {
    /// This is `None` in `block_on`.
    task: Option<task::Id>,
    pool: usize,
}

impl Borrower {
    fn current(user_pool: &DatabaseConnection) -> Self {
        Self {
            task: task::try_id(),
            pool: sqlx_pool::identity(user_pool),
        }
    }
}

impl KeyedEvents {
    /// Notes that the current task has the driver's transaction behind this value.
    pub(crate) fn lend(self: &Arc<Self>, user_pool: &DatabaseConnection) {
        let borrower = Borrower::current(user_pool);
        let events = Arc::downgrade(self);
        let mut loans = LOANS.lock();
        let is_replaced = |loan: &Loan| loan.borrower == borrower && loan.events.ptr_eq(&events);
        loans.retain(|loan| loan.events.strong_count() > 0 && !is_replaced(loan));
        loans.push(Loan { borrower, events });
    }

    pub(crate) fn lent_to_current_task(user_pool: &DatabaseConnection) -> Vec<Arc<Self>> {
        let borrower = Borrower::current(user_pool);
        let loans = LOANS.lock();
        let own = loans.iter().filter(|loan| loan.borrower == borrower);
        own.filter_map(|loan| loan.events.upgrade()).collect()
    }
}
