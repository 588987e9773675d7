//! Finds a pooler in front of PostgreSQL that does not support prepared statements.
//!
//! sqlx prepares a statement in one round trip, and runs it in the next. Such a pooler can give the two to different
//! sessions of the server. Statements then fail at random, or run another client's statement with this client's values.

use std::time::Duration;

use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::{ConnectionTrait, DatabaseConnection};

use super::{
    Db,
    code::POOLER_ADVICE,
    dialect::sql,
    error::{failed, refused},
};

/// A statement that only [`check`] prepares.
const MARKER: &str = "SELECT 1 AS outbox_pooler_check";

/// Prepares a statement on `connection`, and fails if another connection finds the statement under sqlx's name. A pooler
/// with support renames each statement, and a pooler in session mode gives the other connection another session.
///
/// A busy pooler can give the two connections different sessions, and so pass this check. Its errors then have
/// [`POOLER_ADVICE`].
pub(crate) async fn check(
    db: &Db,
    connection: &DatabaseConnection,
    operation: &'static str,
) -> Result<(), StoreError> {
    const TIMEOUT: Duration = Duration::from_secs(30);
    let pools = &db.connections;
    let Some(sql) = db.dialect().find_prepared_statement(MARKER) else {
        return Ok(());
    };
    #[cfg(feature = "postgres")]
    if pools.shared() {
        let checked = check_shared(pools.user().get_postgres_connection_pool(), &sql).await;
        let checked =
            checked.map_err(|error| failed(operation, &super::driver::db_error(error)))?;
        return checked.map_err(|advice| refused(StoreErrorKind::Configuration, operation, advice));
    }
    if !pools.is_pooled() {
        return Ok(());
    }
    let prepared = connection
        .query_all_raw(db.statement(sql!("{MARKER}")))
        .await;
    prepared.map_err(|error| failed(operation, &error))?;
    let found = pools.monitor.query(TIMEOUT, &sql).await;
    if found.map_err(|error| failed(operation, &error))?.is_empty() {
        return Ok(());
    }
    Err(refused(
        StoreErrorKind::Configuration,
        operation,
        POOLER_ADVICE,
    ))
}

/// Checks two connections of the application's pool, if the pool has two to spare. The inner error says what to change.
///
/// outbox cannot give these connections a cache of statements. Without one, sqlx uses the session's unnamed statement,
/// which no pooler keeps for its client.
#[cfg(feature = "postgres")]
async fn check_shared(
    pool: &sqlx::PgPool,
    find_marker: &str,
) -> sqlx::Result<Result<(), &'static str>> {
    use sqlx::{AssertSqlSafe, Executor, Row};

    const SESSION: &str = "SELECT pg_backend_pid()";
    /// The wait is short, because each of several runtimes could hold one connection and wait for a second one.
    const SECOND_CONNECTION: Duration = Duration::from_secs(2);

    if pool.options().get_max_connections() < 2 {
        return Ok(Ok(()));
    }
    let mut first = pool.acquire().await?;
    let Ok(Ok(mut second)) = tokio::time::timeout(SECOND_CONNECTION, pool.acquire()).await else {
        return Ok(Ok(()));
    };
    // A text without values is not prepared, so these queries work behind each pooler.
    let first_session: i32 = first.fetch_one(SESSION).await?.try_get(0)?;
    let second_session: i32 = second.fetch_one(SESSION).await?.try_get(0)?;
    if first_session != second_session {
        return Ok(Ok(()));
    }
    if !super::upstream::sqlx_pool::caches_statements(&pool.connect_options()) {
        return Ok(Err(
            "a pooler such as PgBouncer shares the server's sessions between clients, and the connections of \
             `share_connections()` have no cache of statements: remove `statement-cache-capacity=0`, and set the pooler's \
             `max_prepared_statements` to 200",
        ));
    }
    first.execute(sqlx::query(MARKER)).await?;
    let found = second.fetch_all(AssertSqlSafe(find_marker)).await?;
    if found.is_empty() {
        return Ok(Ok(()));
    }
    Ok(Err(POOLER_ADVICE))
}
