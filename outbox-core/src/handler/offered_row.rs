//! Defines the inbox row that a handler inserts itself, as the inbox sees it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use crate::store::SqlStatement;

/// The statement that the inbox offers to one call of a handler.
#[derive(Debug)]
pub(crate) struct OfferedRow {
    statement: SqlStatement,
    is_taken: AtomicBool,
}

impl OfferedRow {
    pub(crate) fn new(statement: SqlStatement) -> Arc<Self> {
        Arc::new(Self {
            statement,
            is_taken: AtomicBool::new(false),
        })
    }

    /// Gives the statement to the handler. From then on, only the handler's commit can record the message.
    pub(super) fn take(&self) -> SqlStatement {
        self.is_taken.store(true, Ordering::Relaxed);
        self.statement.clone()
    }

    pub(crate) fn is_taken(&self) -> bool {
        self.is_taken.load(Ordering::Relaxed)
    }
}
