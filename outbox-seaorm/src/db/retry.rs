//! Repeats a statement outside a transaction after a transient error.

use std::time::Duration;

use outbox_core::error::StoreErrorKind;
use sea_orm::{DatabaseConnection, DbErr};

use crate::db::{
    error::kind,
    guard::lost_its_connection,
    pools::{PoolRole, Pools},
};

/// How often one is tried in all.
const TRIES: u32 = 4;

/// Runs a statement on the system's connections, and again after a deadlock, if the database was busy, if the
/// statement has to be prepared again, or if the connection was dead. Then it may have run already, so it must be one
/// that does no harm twice. An operator may be told that a dead letter was gone.
pub(crate) async fn retried<T, F>(
    connections: &Pools,
    mut run: impl FnMut(DatabaseConnection) -> F,
) -> Result<T, DbErr>
where
    F: Future<Output = Result<T, DbErr>>,
{
    let (mut tries, mut dead) = (0, 0);
    loop {
        tries += 1;
        let result = run(connections.acquire(PoolRole::System).await?).await;
        if let Err(error) = &result {
            connections.replace_if_stale(error);
        }
        match result {
            Err(error) if tries < TRIES && kind(&error) == Some(StoreErrorKind::Busy) => {
                tokio::time::sleep(Duration::from_millis(fastrand::u64(1..=5) << tries)).await;
            }
            Err(error)
                if dead < connections.size(PoolRole::System) && lost_its_connection(&error) =>
            {
                dead += 1
            }
            result => return result,
        }
    }
}
