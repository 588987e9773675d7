//! PostgreSQL's rules for transactions.

use std::time::Duration;

use sea_orm::IsolationLevel;

use super::{
    super::transactions::{
        Durability, Echo, ProbeQueries, SessionKeeper, SessionStart, TransactionSql,
    },
    Postgres,
};

impl TransactionSql for Postgres {
    fn begin(&self, isolation: Option<IsolationLevel>) -> String {
        match isolation {
            Some(level) => format!("BEGIN ISOLATION LEVEL {level}"),
            None => "BEGIN".to_owned(),
        }
    }

    fn combines_boundaries(&self) -> bool {
        true
    }

    fn probe_queries(&self) -> Option<ProbeQueries> {
        Some(ProbeQueries {
            two_rows: "SELECT 1; SELECT 1 WHERE false; SELECT 1",
            // The comment explains the error in the server's log.
            late_error: "SELECT 1 / (2 - n) FROM generate_series(1, 2) AS n /* outbox checks its driver, and expects this error */",
        })
    }

    fn begin_read_only(&self) -> &'static str {
        "BEGIN READ ONLY"
    }

    /// The server plans each query of a text anew, so the two plain commands are several times cheaper. A rollback undoes a
    /// `SET` anyway. The remembered role is empty only after a `RESET ALL`.
    fn session_keeper(&self, start: SessionStart) -> Option<SessionKeeper> {
        let run_deferred = "SET CONSTRAINTS ALL IMMEDIATE";
        Some(match start {
            SessionStart::Defaults => SessionKeeper {
                save: None,
                restore: "RESET search_path; SET ROLE NONE",
                run_deferred,
            },
            SessionStart::Unknown => SessionKeeper {
                save: Some(
                    "SELECT WHERE set_config('outbox.search_path', current_setting('search_path'), true) = \
                     set_config('outbox.role', current_setting('role'), true) IS NULL",
                ),
                restore: "SELECT WHERE CASE WHEN current_setting('outbox.role') <> '' THEN \
                          set_config('search_path', current_setting('outbox.search_path'), false) = \
                          set_config('role', current_setting('outbox.role'), false) IS NULL END",
                run_deferred,
            },
        })
    }

    fn echo(&self) -> Option<Echo> {
        Some(Echo::Row)
    }

    /// After an error, the transaction stays open, and refuses all statements until its rollback.
    fn errors_can_end_transaction(&self) -> bool {
        false
    }

    fn transaction_settings(&self, idle: Duration, durability: Durability) -> Option<String> {
        let flush = match durability {
            Durability::Durable => "",
            Durability::Volatile => "; SET LOCAL synchronous_commit = off",
        };
        // Sequential scans are off, because a plan that was made while a table was nearly empty would later read the
        // whole table.
        Some(format!(
            "SET LOCAL enable_seqscan = off; SET LOCAL idle_in_transaction_session_timeout = {}{flush}",
            idle.as_millis()
        ))
    }

    fn limit_idle(&self, idle: Duration, session_limit: Option<Duration>) -> Option<String> {
        let millis = idle.as_millis().min(i32::MAX as u128);
        if let Some(session_limit) = session_limit {
            let millis = millis.min(session_limit.as_millis());
            return Some(format!(
                "SET LOCAL idle_in_transaction_session_timeout = {millis}"
            ));
        }
        // The statement must return no row. It shares a round trip with the inbox's INSERT, and the driver adds up the
        // rows of both. A row from here would make a duplicate message look new.
        Some(format!(
            "SELECT 1 WHERE CASE WHEN current_setting('idle_in_transaction_session_timeout')::interval NOT BETWEEN \
             '1 ms' AND '{millis} ms' \
             THEN set_config('idle_in_transaction_session_timeout', '{millis}', true) END = ''"
        ))
    }
}
