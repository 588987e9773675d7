//! The rules of MySQL and MariaDB for transactions.

use sea_orm::IsolationLevel;

use super::{super::transactions::TransactionSql, MySql, sessions::ENABLE_AUTOCOMMIT};

impl TransactionSql for MySql {
    fn system_isolation(&self) -> Option<IsolationLevel> {
        Some(IsolationLevel::ReadCommitted)
    }

    fn begin_read_only(&self) -> &'static str {
        "START TRANSACTION READ ONLY"
    }

    /// If a statement is cancelled while it is prepared, sqlx 0.9 takes the description of its parameters for the next
    /// result, and waits forever for the end of that result. An error ends any result.
    fn resynchronizing_statement(&self) -> Option<&'static str> {
        Some("RELEASE SAVEPOINT outbox_none")
    }

    fn enable_autocommit(&self) -> Option<&'static str> {
        Some(ENABLE_AUTOCOMMIT)
    }
}
