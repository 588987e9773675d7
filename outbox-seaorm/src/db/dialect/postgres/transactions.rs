//! PostgreSQL's rules for transactions.

use super::{super::transactions::TransactionSql, Postgres};

impl TransactionSql for Postgres {
    /// READ COMMITTED is PostgreSQL's default, so a system transaction does not spend a round trip to request it.
    fn restart_at_read_committed(&self) -> Option<&'static str> {
        Some("ROLLBACK; BEGIN ISOLATION LEVEL READ COMMITTED")
    }

    fn begin_read_only(&self) -> &'static str {
        "BEGIN READ ONLY"
    }

    /// After an error, the transaction stays open, and refuses all statements until its rollback.
    fn errors_can_end_transaction(&self) -> bool {
        false
    }
}
