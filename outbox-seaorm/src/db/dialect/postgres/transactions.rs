//! PostgreSQL's rules for transactions.

use std::time::Duration;

use sea_orm::IsolationLevel;

use super::{
    super::transactions::{
        Durability, Echo, KeeperForm, ProbeQueries, SessionKeeper, TransactionSql,
    },
    Postgres, keeper,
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

    fn session_keeper(&self, form: KeeperForm) -> Option<SessionKeeper> {
        Some(match form {
            KeeperForm::Text => keeper::TEXT,
            KeeperForm::Prepared => keeper::PREPARED,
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
