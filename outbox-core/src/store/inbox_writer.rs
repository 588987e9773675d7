//! An [`InboxWriter`] carries what a store must remember between the statements of one inbox transaction.

use std::{
    any::TypeId,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use uuid::Uuid;

use super::preparation::Isolation;
use crate::broker::ServerMark;

/// The state of one inbox transaction: its consumer, and the inbox rows that it has inserted as *unfinished*.
///
/// The store marks these rows as finished just before its own commit. So a saved row that is still unfinished shows
/// that the handler has committed the transaction early.
#[derive(Debug)]
pub struct InboxWriter {
    consumer: Arc<str>,
    unfinished: Mutex<Vec<Uuid>>,
    session: Mutex<Option<String>>,
    idle_limit: Option<Duration>,
    server: Option<ServerMark>,
    isolation: Option<Isolation>,
    borrowed: Mutex<Option<TypeId>>,
    checks_letters: AtomicBool,
}

impl InboxWriter {
    /// Creates a writer for the consumer with this name.
    pub fn new(consumer: impl Into<Arc<str>>) -> Self {
        Self {
            consumer: consumer.into(),
            unfinished: Mutex::default(),
            session: Mutex::default(),
            idle_limit: None,
            server: None,
            isolation: None,
            borrowed: Mutex::default(),
            checks_letters: AtomicBool::new(false),
        }
    }

    /// Sets whether the INSERT of a single inbox row must fail if its message has a dead letter.
    #[expect(clippy::fn_params_excessive_bools, reason = "a setter")]
    pub fn set_checks_letters(&self, checks: bool) {
        self.checks_letters.store(checks, Relaxed);
    }

    /// The value of [`set_checks_letters`](Self::set_checks_letters).
    pub fn checks_letters(&self) -> bool {
        self.checks_letters.load(Relaxed)
    }

    /// Lets the server end the transaction if this process sends nothing for `limit`. Otherwise a frozen process would
    /// keep its locks.
    #[must_use]
    pub const fn with_idle_limit(mut self, limit: Duration) -> Self {
        self.idle_limit = Some(limit);
        self
    }

    /// Lets the transaction begin only on this server of the database.
    #[must_use]
    pub const fn only_on(mut self, server: Option<ServerMark>) -> Self {
        self.server = server;
        self
    }

    /// Lets the transaction begin at this isolation level.
    #[must_use]
    pub const fn with_isolation(mut self, level: Option<Isolation>) -> Self {
        self.isolation = level;
        self
    }

    /// The value of [`with_isolation`](Self::with_isolation).
    pub const fn isolation(&self) -> Option<Isolation> {
        self.isolation
    }

    /// The value of [`only_on`](Self::only_on).
    pub const fn server(&self) -> Option<ServerMark> {
        self.server
    }

    /// The value of [`with_idle_limit`](Self::with_idle_limit).
    pub const fn idle_limit(&self) -> Option<Duration> {
        self.idle_limit
    }

    /// Notes the type as which the handler will borrow the next transaction. That type selects the library that begins
    /// the transaction.
    pub fn set_borrowed(&self, borrowed: Option<TypeId>) {
        *self.borrowed.lock() = borrowed;
    }

    /// The last value of [`set_borrowed`](Self::set_borrowed).
    pub fn borrowed(&self) -> Option<TypeId> {
        *self.borrowed.lock()
    }

    /// The consumer's name.
    pub fn consumer(&self) -> &str {
        &self.consumer
    }

    /// Notes a text by which the store finds the transaction's session on the database server. The store needs the
    /// session to cancel a statement of the handler.
    pub fn set_session(&self, session: Option<String>) {
        *self.session.lock() = session;
    }

    /// The last value of [`set_session`](Self::set_session).
    pub fn session(&self) -> Option<String> {
        self.session.lock().clone()
    }

    /// Notes that the row with this message id was inserted as [unfinished](super::Recorded::Unfinished).
    pub fn add_unfinished(&self, id: Uuid) {
        self.unfinished.lock().push(id);
    }

    /// Removes and returns the message ids of the unfinished rows.
    pub fn take_unfinished(&self) -> Vec<Uuid> {
        std::mem::take(&mut self.unfinished.lock())
    }
}
