//! Reads the limit for idle transactions that a session has before outbox sets one.
//!
//! The limit is the time after which the server ends an idle transaction. A handler's transaction sets its own limit,
//! but must keep the session's if that is shorter. If outbox knows the session's limit, it can compare the two itself.
//! Otherwise a query must compare them, which the server would plan anew for each message.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, Statement};

use crate::db::rows::read_all;

/// Runs the dialect's `query` for the limit. Returns [`Duration::MAX`] if the session has no limit.
pub(super) async fn read(db: &DatabaseConnection, query: &str) -> Result<Option<Duration>, DbErr> {
    let statement = Statement::from_string(db.get_database_backend(), query);
    let rows = db.query_all_raw(statement).await?;
    let limit = read_all(&rows, |row| row.get("micros"))?.pop();
    Ok(limit.map(|limit| match limit {
        Duration::ZERO => Duration::MAX,
        limit => limit,
    }))
}
