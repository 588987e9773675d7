//! The SQL of MySQL and MariaDB for the inbox.

use sea_orm::IsolationLevel;

use super::{super::inbox::InboxSql, MySql};

impl InboxSql for MySql {
    /// Neither of MySQL's clauses fits. `INSERT IGNORE` would hide other errors, and `ON DUPLICATE KEY UPDATE` would count
    /// a duplicate as an affected row.
    fn skip_duplicates(&self) -> Option<&'static str> {
        None
    }

    /// Without the hint, MySQL scans a small table, and waits for the rows of other transactions.
    fn finish_rows_hint(&self) -> &'static str {
        " FORCE INDEX (PRIMARY)"
    }

    /// At REPEATABLE READ, a handler would read the snapshot of an earlier handler, even after it has taken a lock.
    fn shared_transaction_isolation(&self) -> Option<IsolationLevel> {
        Some(IsolationLevel::Serializable)
    }
}
