//! The limit that a session of PostgreSQL has for idle transactions, before outbox sets one.
//!
//! A handler's transaction must not raise that limit. If the limit is known, the transaction needs no query that compares
//! the two. The server would plan that query anew for each message.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement};

use crate::db::rows::read_all;

/// Returns [`Duration::MAX`] if the session has no limit.
pub(super) async fn read(db: &DatabaseConnection) -> Result<Option<Duration>, DbErr> {
    let sql = "SELECT (extract(epoch FROM current_setting('idle_in_transaction_session_timeout')::interval) * 1000000)::bigint AS micros";
    let statement = Statement::from_string(DbBackend::Postgres, sql);
    let rows = db.query_all_raw(statement).await?;
    let limit = read_all(&rows, |row| row.get("micros"))?.pop();
    Ok(limit.map(|limit| match limit {
        Duration::ZERO => Duration::MAX,
        limit => limit,
    }))
}
