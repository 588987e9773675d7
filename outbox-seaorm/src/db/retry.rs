//! Repeats a statement outside a transaction after a transient error.

use std::time::Duration;

use outbox_core::error::StoreErrorKind;
use sea_orm::{DatabaseConnection, DbErr};

use crate::db::{
    error::kind,
    guard::lost_its_connection,
    pools::{PoolRole, Pools},
};

/// The most tries of a statement that keeps finding the database busy, including the first try.
const TRIES: u32 = 4;

/// Runs a statement on the system's pool. Runs it again after a deadlock, if the database was busy, if the statement has to
/// be prepared again, or if the connection was dead.
///
/// A connection can die after the server has run the statement, so the statement must be safe to run twice. The result is
/// then that of the second run. For example, a repeated DELETE reports that it has found no row.
pub(crate) async fn retried<T, F>(
    connections: &Pools,
    mut run: impl FnMut(DatabaseConnection) -> F,
) -> Result<T, DbErr>
where
    F: Future<Output = Result<T, DbErr>>,
{
    let mut tries = 0;
    let mut dead_connections = 0;
    loop {
        tries += 1;
        let error = match run(connections.acquire(PoolRole::System).await?).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        connections.replace_if_stale(&error);
        if tries < TRIES && kind(&error) == Some(StoreErrorKind::Busy) {
            // The pause is random, so that two statements that have deadlocked do not meet again.
            tokio::time::sleep(Duration::from_millis(fastrand::u64(1..=5) << tries)).await;
        } else if dead_connections < connections.size(PoolRole::System)
            && lost_its_connection(&error)
        {
            dead_connections += 1;
        } else {
            return Err(error);
        }
    }
}
