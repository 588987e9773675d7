//! The rules of MySQL and MariaDB for transactions.

use std::time::Duration;

use sea_orm::IsolationLevel;

use super::{
    super::transactions::{ConnectionOwner, Durability, Echo, TransactionSql},
    MySql,
    sessions::ENABLE_AUTOCOMMIT,
};

impl TransactionSql for MySql {
    fn begin(&self, isolation: Option<IsolationLevel>) -> String {
        match isolation {
            Some(level) => format!("SET TRANSACTION ISOLATION LEVEL {level}; BEGIN"),
            None => "BEGIN".to_owned(),
        }
    }

    fn begin_read_only(&self) -> &'static str {
        "START TRANSACTION READ ONLY"
    }

    fn echo(&self) -> Option<Echo> {
        Some(Echo::Error)
    }

    fn enable_autocommit(&self) -> Option<&'static str> {
        Some(ENABLE_AUTOCOMMIT)
    }

    /// A deadlock ends the transaction. On outbox's own connections, `autocommit = 0` keeps a handler's later statements
    /// from committing separately.
    fn guard(&self, owner: ConnectionOwner) -> &'static str {
        match owner {
            ConnectionOwner::Outbox => "SET autocommit = 0; SAVEPOINT outbox_guard",
            ConnectionOwner::Application => "SAVEPOINT outbox_guard",
        }
    }

    fn transaction_settings(&self, idle: Duration, _durability: Durability) -> Option<String> {
        self.limit_idle(idle, None)
    }

    /// MySQL has no time-out for idle transactions, so the statement lowers `wait_timeout`, the time-out for idle
    /// sessions. It saves the earlier value in `@outbox_wait_timeout`, from which `reset_settings` restores it.
    fn limit_idle(&self, idle: Duration, _session_limit: Option<Duration>) -> Option<String> {
        /// The largest `wait_timeout` on every system.
        const LONGEST: u64 = 2_147_483;

        // The cast is needed, because a user variable that is not set has a text type. `LEAST` would then compare texts
        // instead of numbers.
        let usual = "CAST(COALESCE(@outbox_wait_timeout, @@SESSION.wait_timeout) AS UNSIGNED)";
        let seconds = idle.as_millis().div_ceil(1000).clamp(1, LONGEST.into());
        Some(format!(
            "SET @outbox_wait_timeout = {usual}, SESSION wait_timeout = CAST(LEAST({usual}, {seconds}) AS UNSIGNED)"
        ))
    }

    fn reset_settings(&self) -> Option<&'static str> {
        Some(
            "SET SESSION wait_timeout = CAST(COALESCE(@outbox_wait_timeout, @@SESSION.wait_timeout) AS UNSIGNED), \
             @outbox_wait_timeout = NULL",
        )
    }
}
