//! The SQL of the inbox that differs by database.

use std::time::Duration;

use sea_orm::IsolationLevel;

/// The part of a dialect that inserts inbox rows, and protects them from a handler's own `COMMIT`.
pub(crate) trait InboxSql {
    /// Returns the clause with which an INSERT skips rows that exist. Without such a clause, a duplicate is an error.
    fn skip_duplicates(&self) -> Option<&'static str> {
        Some("ON CONFLICT DO NOTHING")
    }

    /// Returns the clause with which an INSERT skips a row whose `key` exists. `key` lists the columns of a unique
    /// index. With `None`, the INSERT of a duplicate fails, and the caller recognises the duplicate by that error.
    fn skip_duplicate_key(&self, _key: &str) -> Option<String> {
        None
    }

    /// Returns the statements that make a handler's own `COMMIT` fail, if the database can refuse a commit.
    fn commit_blocker(&self) -> Option<CommitBlocker> {
        None
    }

    /// Returns the index hint for the UPDATE that clears `unfinished` in inbox rows after their handler has returned.
    /// The hint follows the table's name.
    fn finish_rows_hint(&self) -> &'static str {
        ""
    }

    /// Returns the isolation level of a transaction in which several handlers run one after another. `None` keeps the
    /// server's default.
    fn shared_transaction_isolation(&self) -> Option<IsolationLevel> {
        None
    }

    /// Returns the statements that check the deferred constraints, and leave them deferred. They roll back to the guard, so they
    /// must follow it directly. MySQL has no such constraints, and SQLite
    /// can only check whole tables.
    fn check_deferred(&self) -> Option<&'static str> {
        None
    }

    /// Returns the statement that limits waits for locks until the transaction ends. MySQL has none, because its limit
    /// would outlast the transaction.
    fn local_lock_timeout(&self, _limit: Duration) -> Option<String> {
        None
    }
}

/// Two statements that enclose a handler's work. A `COMMIT` fails after `block`, until `unblock` has run.
pub(crate) struct CommitBlocker {
    pub(crate) block: &'static str,
    pub(crate) unblock: &'static str,
}
