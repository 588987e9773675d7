//! The names that sqlx gives to the savepoints of nested transactions.
//!
//! SeaORM does not say whether a nested transaction is open, so outbox probes for these savepoints. Each probe succeeds
//! only if it finds the savepoint of its own nested transaction under the expected name. If sqlx changed the names, the
//! probes would therefore refuse the commit. They would not let an open nested transaction pass.

use std::fmt;

/// The name of the savepoint of a nested transaction. The outermost nested transaction has the depth 1.
#[derive(Clone, Copy)]
pub(crate) struct NestedSavepoint {
    pub(crate) depth: u8,
}

impl NestedSavepoint {
    /// The savepoint of a nested transaction that lies inside no other nested one.
    pub(crate) const OUTERMOST: Self = Self { depth: 1 };
    /// The statement that goes back to [`OUTERMOST`](Self::OUTERMOST). Each commit on SQLite runs the statement, so it
    /// is a constant instead of being formatted each time.
    pub(crate) const ROLL_BACK_TO_OUTERMOST: &str = "ROLLBACK TO SAVEPOINT _sqlx_savepoint_1";
}

impl fmt::Display for NestedSavepoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "_sqlx_savepoint_{}", self.depth)
    }
}
