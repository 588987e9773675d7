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
    let query = db.dialect().find_prepared_statement(MARKER);
    let Some(sql) = query.filter(|_| pools.is_pooled() && !pools.shared()) else {
        return Ok(());
    };
    let prepared = connection.query_all_raw(db.sql(MARKER, vec![])).await;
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
