//! The SQL of MySQL and MariaDB for the inbox.

use sea_orm::IsolationLevel;

use super::{super::inbox::InboxSql, MySql};

impl InboxSql for MySql {
    /// MySQL has no suitable clause, so a duplicate is an error. `INSERT IGNORE` would also hide other errors.
    /// `ON DUPLICATE KEY UPDATE` would count a duplicate as an affected row, so the caller would take it for a new row.
    fn skip_duplicates(&self) -> Option<&'static str> {
        None
    }

    /// Without the hint, MySQL would scan a small table, and so wait for rows that other transactions have locked.
    fn finish_rows_hint(&self) -> &'static str {
        " FORCE INDEX (PRIMARY)"
    }

    /// At MySQL's default, REPEATABLE READ, all handlers of the transaction would read the snapshot of its first read.
    /// A later handler would then see outdated rows, even after it has taken a lock. SERIALIZABLE reads the latest
    /// rows.
    fn shared_transaction_isolation(&self) -> Option<IsolationLevel> {
        Some(IsolationLevel::Serializable)
    }
}
