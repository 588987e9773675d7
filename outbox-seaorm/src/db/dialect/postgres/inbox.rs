//! PostgreSQL's SQL for the inbox.

use std::time::Duration;

use super::{
    super::inbox::{CommitBlocker, InboxSql},
    Postgres,
};

impl InboxSql for Postgres {
    /// Without the clause, each duplicate would be an error, which PostgreSQL writes to its log.
    fn skip_duplicate_key(&self, key: &str) -> Option<String> {
        Some(format!("ON CONFLICT ({key}) DO NOTHING"))
    }

    /// A COMMIT runs the query of each open cursor `WITH HOLD`. This cursor's query fails, because it reads a setting
    /// that does not exist. The error shows the setting's name, which explains the failure.
    fn commit_blocker(&self) -> Option<CommitBlocker> {
        Some(CommitBlocker {
            block: "DECLARE outbox_no_commit NO SCROLL CURSOR WITH HOLD FOR \
                    SELECT current_setting('outbox: a handler must not send COMMIT')",
            unblock: "CLOSE outbox_no_commit",
        })
    }

    /// The rollback restores the modes, and the commit runs each trigger again (`AfterTriggerEndSubXact` in the server's `trigger.c`).
    fn check_deferred(&self) -> Option<&'static str> {
        Some("SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO SAVEPOINT outbox_guard")
    }

    fn local_lock_timeout(&self, limit: Duration) -> Option<String> {
        Some(format!("SET LOCAL lock_timeout = {}", limit.as_millis()))
    }
}
