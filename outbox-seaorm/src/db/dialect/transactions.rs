//! The ways in which transactions begin and end differently on each database.

use sea_orm::{IsolationLevel, SqliteTransactionMode};

/// The part of a dialect that concerns transactions. The defaults describe a server that needs no special care.
pub(crate) trait TransactionSql {
    /// Returns whether only one transaction can write at a time.
    fn has_single_writer(&self) -> bool {
        false
    }

    /// Returns the mode in which SQLite begins a transaction.
    fn begin_mode(&self) -> Option<SqliteTransactionMode> {
        None
    }

    /// Returns the isolation level that a system transaction requests, if the server's default is not READ COMMITTED.
    fn system_isolation(&self) -> Option<IsolationLevel> {
        None
    }

    /// Returns the statements that begin a system transaction again at READ COMMITTED. They run if the transaction's
    /// settings have returned no row, which shows that the server has another default.
    fn restart_at_read_committed(&self) -> Option<&'static str> {
        None
    }

    /// Returns the statement that begins a read-only transaction, or an ordinary one if the database has no other kind.
    fn begin_read_only(&self) -> &'static str;

    /// Returns whether some errors make the database roll back the whole transaction, so that later statements run
    /// outside it.
    fn errors_can_end_transaction(&self) -> bool {
        true
    }

    /// Returns whether the database can roll back a transaction that the driver then still counts as open.
    fn can_roll_back_unnoticed(&self) -> bool {
        false
    }

    /// Returns a statement that always fails, if the driver needs an error to recover from a cancelled statement.
    fn resynchronizing_statement(&self) -> Option<&'static str> {
        None
    }

    /// Returns the statement that turns autocommit on, if the guard of a handler's transaction turns autocommit off on
    /// outbox's own connections.
    fn enable_autocommit(&self) -> Option<&'static str> {
        None
    }
}
