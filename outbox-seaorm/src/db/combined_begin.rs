//! Sends the BEGIN of a handler's transaction together with its first statements, which saves a round trip.
//!
//! Only sqlx lets its caller write the text that begins a transaction. The [guard](super::guard) saves a second round trip
//! at the commit.

use std::{sync::Arc, time::Duration};

use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, IsolationLevel};

use super::{
    Db,
    driver::AnyTransaction,
    error::{failed, kind, overdue},
    guard::{BEGIN, BegunTransaction, uncancelled},
    pools::{PoolRole, Pools, SessionFilter},
    upstream::sqlx_pool,
};

/// The user's pool is excluded, because [`end_failed`] could not find the connection in it.
pub(crate) fn is_available(db: &Db) -> bool {
    db.dialect().combines_boundaries() && !db.connections.shared()
}

/// One connection of the handlers' pool, outside a transaction.
pub(crate) struct IdleConnection {
    pools: Arc<Pools>,
    db: DatabaseConnection,
    /// This is `None` behind a pooler.
    session: Option<SessionFilter>,
}

pub(crate) async fn acquire(db: &Db) -> Result<IdleConnection, StoreError> {
    let pools = &db.connections;
    let acquiring = pools.acquire_with_session(PoolRole::Handlers);
    let acquired = pools.bounded(pools.acquire_timeout(), acquiring).await;
    let acquired = acquired
        .ok_or_else(|| overdue(BEGIN))?
        .map_err(|error| failed(BEGIN, &error))?;
    Ok(IdleConnection {
        pools: Arc::clone(pools),
        db: acquired.db,
        session: acquired.session,
    })
}

impl IdleConnection {
    /// Begins a transaction of sqlx, and runs `statements` in it. A statement that waits for a lock is cancelled after
    /// `lock_wait`. After an error, no transaction is open, also if the caller is cancelled.
    pub(crate) async fn begin(
        self,
        isolation: Option<IsolationLevel>,
        statements: &str,
        lock_wait: Duration,
    ) -> Result<BegunTransaction, DbErr> {
        let Self { pools, db, session } = self;
        let mut statements = pools.lock_timeout().unwrap_or_default() + statements;
        let session = match session {
            Some(session) => Some(session),
            None => SessionFilter::of_transaction(&pools.monitor, &db, &mut statements).await?,
        };
        let text = format!(
            "{}{}; {statements}",
            pools.tag(),
            pools.dialect().begin(isolation)
        );
        let watchdog = Arc::clone(&pools.watchdog);
        let work = async move {
            let beginning = AnyTransaction::begin_sqlx(db.clone(), text);
            let begun = match &session {
                Some(session) => watchdog.cancel_after(lock_wait, session, beginning).await,
                None => beginning.await,
            };
            match &begun {
                Ok(_) => {}
                // A further statement would make sqlx open a session that outbox's pool does not know.
                Err(error) if kind(error) == Some(StoreErrorKind::Unavailable) => {
                    sqlx_pool::close(&db).await
                }
                Err(_) => end_failed(&db).await?,
            }
            Ok(BegunTransaction {
                tx: begun?,
                session,
            })
        };
        uncancelled(pools.bounded_detached(None, work)).await
    }
}

/// Ends the transaction that a failed `begin_with` can have left on the only connection of `db`.
///
/// sqlx 0.9.0 leaves it open, and 0.9.1 rolls it back. The query tells the two apart, because a needless ROLLBACK would
/// write a warning to the server's log.
async fn end_failed(db: &DatabaseConnection) -> Result<(), DbErr> {
    if db.execute_unprepared("SELECT 1").await.is_err() {
        db.execute_unprepared("ROLLBACK").await?;
    }
    Ok(())
}
