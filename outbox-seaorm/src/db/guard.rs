//! Our own transactions. They are guarded by a savepoint.
//!
//! SeaORM's `commit()` says `Ok` and commits nothing if a nested transaction is still alive, and on
//! PostgreSQL if an earlier statement's error was swallowed; MySQL ends a transaction at a deadlock
//! and then commits what follows statement by statement. So a savepoint is set right after BEGIN
//! and released right before COMMIT:
//!
//! | what happened | what fails |
//! |---|---|
//! | a statement failed on PostgreSQL, its error was swallowed | RELEASE, with 25P02 |
//! | a deadlock ended the transaction on MySQL | RELEASE, with 1305 |
//! | the handler committed, rolled back, or ran DDL on MySQL | RELEASE |
//! | a nested transaction is still alive | RELEASE takes its savepoint along, so SeaORM's `commit()`, which would release that one, fails |
//!
//! Most transactions of `bus.begin()` need no savepoint: see [`unguarded`](super::unguarded).
//!
//! Begin and commit run to their end even if their caller is cancelled: a cancelled BEGIN leaves a
//! pooled connection of MySQL inside a transaction (sqlx 0.9.1), and a caller's time-out must not cut a COMMIT. Only the
//! store's statement time-out ends the wait for them, and outbox's pools then close the connection.

use std::sync::Arc;

use futures_util::FutureExt;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, IsolationLevel,
    RuntimeErr, SqliteTransactionMode, TransactionOptions, TransactionTrait,
};

use crate::db::{
    auto_rollback,
    error::{Code, DatabaseError, code, failed, kind, was_answered},
    pools::{PoolRole, Pools, Sessions},
    rollback::end,
    uncancelled::{Panicked, persistent},
};

pub(crate) const BEGIN: &str = "begin a transaction";
pub(crate) const COMMIT: &str = "commit a transaction";
pub(crate) const SAVEPOINT: &str = "SAVEPOINT outbox_guard";
pub(crate) const RELEASE: &str = "RELEASE SAVEPOINT outbox_guard";

/// A transaction, and its session if that serves no other client.
pub(crate) type Begun = (DatabaseTransaction, Option<Sessions>);

pub(crate) async fn begin(
    db: DatabaseConnection,
    guard: Option<&'static str>,
) -> Result<DatabaseTransaction, StoreError> {
    let begun = persistent(async move {
        let tx = db.begin_with_options(options(&db, None)).await?;
        if let Some(guard) = guard {
            tx.execute_unprepared(guard).await?;
        }
        Failpoint::after(|| format!("{BEGIN}: BEGIN")).passed();
        Ok(tx)
    });
    ended(begun.await).map_err(|error| failed(BEGIN, &error))
}

/// Begins a transaction whose first statement will set the guard.
pub(crate) async fn begin_unguarded(
    pools: Arc<Pools>,
    isolation: Option<IsolationLevel>,
) -> Result<Begun, StoreError> {
    let begun = begin_alive(pools, PoolRole::Handlers, isolation).await;
    let tx = begun.map_err(|error| failed(BEGIN, &error))?;
    Failpoint::after(|| format!("{BEGIN}: BEGIN")).passed();
    Ok(tx)
}

/// Begins a transaction. A connection that turns out to be dead is passed over for the next one.
async fn begin_alive(
    pools: Arc<Pools>,
    role: PoolRole,
    isolation: Option<IsolationLevel>,
) -> Result<Begun, DbErr> {
    let (mut dead, most) = (0, pools.size(role));
    loop {
        let (db, session) = pools.acquire_with_session(role).await?;
        let begin = async move { db.begin_with_options(options(&db, isolation)).await };
        match uncancelled(pools.limited(None, begin)).await {
            Err(error) if dead < most && lost_its_connection(&error) => dead += 1,
            begun => return Ok((begun?, session)),
        }
    }
}

/// Sets the guard of a transaction that has just begun.
pub(crate) async fn set(
    tx: DatabaseTransaction,
    guard: &str,
) -> Result<DatabaseTransaction, StoreError> {
    match tx.execute_unprepared(guard).await {
        Ok(_) => Ok(tx),
        Err(error) => Err(failed(BEGIN, &error)),
    }
}

/// Whether it was an open connection that failed, and not the attempt to get one.
pub(crate) fn lost_its_connection(error: &DbErr) -> bool {
    kind(error) == Some(StoreErrorKind::Unavailable)
        && !matches!(error, DbErr::ConnectionAcquire(_) | DbErr::Conn(_))
}

/// A transaction of the framework's own, without a guard as nobody else uses it.
pub(crate) async fn begin_plain(
    pools: Arc<Pools>,
    settings: Option<String>,
) -> Result<DatabaseTransaction, DbErr> {
    // READ COMMITTED is PostgreSQL's default, so a statement that sets it is rarely needed there.
    let isolation = match pools.user().get_database_backend() {
        DbBackend::MySql => Some(IsolationLevel::ReadCommitted),
        _ => None,
    };
    let (tx, _) = begin_alive(Arc::clone(&pools), PoolRole::System, isolation).await?;
    if let Some(settings) = settings {
        let settings = pools.lock_timeout().unwrap_or_default() + &settings;
        let rows = tx.execute_unprepared(&settings).await?.rows_affected();
        if rows == 0 && tx.get_database_backend() == DbBackend::Postgres {
            let again = format!("ROLLBACK; BEGIN ISOLATION LEVEL READ COMMITTED; {settings}");
            tx.execute_unprepared(&again).await?;
        }
    }
    Ok(tx)
}

/// Runs `work` to its end, even if the caller is cancelled.
pub(crate) async fn uncancelled<T: Send + 'static>(
    work: impl Future<Output = Result<T, DbErr>> + Send + 'static,
) -> Result<T, DbErr> {
    ended(persistent(work).await)
}

fn ended<T>(work: Result<Result<T, DbErr>, Panicked>) -> Result<T, DbErr> {
    work.unwrap_or_else(|error| Err(DbErr::Exec(RuntimeErr::Internal(error.to_string()))))
}

/// SQLite: a transaction that reads first and then writes fails at once if another one has written
/// meanwhile, so it takes the write lock at its beginning.
fn options(db: &DatabaseConnection, isolation_level: Option<IsolationLevel>) -> TransactionOptions {
    let sqlite = db.get_database_backend() == DbBackend::Sqlite;
    TransactionOptions {
        isolation_level,
        access_mode: None,
        sqlite_transaction_mode: sqlite.then_some(SqliteTransactionMode::Immediate),
    }
}

/// Runs `last`, which begins with [`RELEASE`], and commits. `reset` undoes the settings that would outlast the transaction.
pub(crate) async fn commit(
    pools: &Arc<Pools>,
    tx: DatabaseTransaction,
    last: String,
    reset: Option<&'static str>,
) -> Result<(), StoreError> {
    let released = async move {
        let tx = release(tx, &last, reset).await?;
        Failpoint::after(|| format!("{COMMIT}: RELEASE")).passed();
        Ok(tx)
    };
    commit_after(pools, released, reset).await
}

/// Commits the transaction that `check` returns.
pub(super) async fn commit_after(
    pools: &Arc<Pools>,
    check: impl Future<Output = Result<DatabaseTransaction, StoreError>> + Send + 'static,
    reset: Option<&'static str>,
) -> Result<(), StoreError> {
    let work = async move {
        finish(check.await?, reset).await?;
        Failpoint::after(|| format!("{COMMIT}: COMMIT")).passed();
        Ok(())
    };
    // After a time-out or a panic of the driver, the outcome is unknown.
    let done = uncancelled(pools.limited(None, work.map(Ok))).await;
    done.map_err(|error| {
        StoreError::new(
            StoreErrorKind::CommitUnknown,
            COMMIT,
            DatabaseError::from(&error),
        )
    })?
}

/// Releases the guard: fails if the transaction is not the open one that was begun.
async fn release(
    tx: DatabaseTransaction,
    sql: &str,
    reset: Option<&str>,
) -> Result<DatabaseTransaction, StoreError> {
    if let Err(error) = tx.execute_unprepared(sql).await {
        let _ = end(tx, reset).await;
        return Err(not_released(&error));
    }
    // With a `reset`, the COMMIT is not SeaORM's, and would also commit a nested transaction.
    if tx.get_database_backend() != DbBackend::Sqlite && reset.is_none() {
        return Ok(tx);
    }
    let error = match has_nested(&tx).await {
        Ok(false) => return Ok(tx),
        Ok(true) => lost(),
        Err(error) => failed(COMMIT, &error),
    };
    let _ = end(tx, reset).await;
    Err(error)
}

/// The error of a check before the COMMIT.
pub(super) fn not_released(error: &DbErr) -> StoreError {
    match kind(error) {
        Some(StoreErrorKind::Unavailable) => failed(COMMIT, error),
        _ => StoreError::new(
            StoreErrorKind::TransactionLost,
            COMMIT,
            DatabaseError::from(error),
        ),
    }
}

/// Whether a nested transaction is alive: then the next one is not the first. On SQLite this is
/// asked before the COMMIT, since one that is never dropped would hold the only write lock for
/// ever; there are no round trips that it could cost.
async fn has_nested(tx: &DatabaseTransaction) -> Result<bool, DbErr> {
    let probe = tx.begin().await?;
    let first = tx
        .execute_unprepared("ROLLBACK TO SAVEPOINT _sqlx_savepoint_1")
        .await
        .is_ok();
    probe.commit().await?;
    Ok(!first)
}

async fn finish(tx: DatabaseTransaction, reset: Option<&str>) -> Result<(), StoreError> {
    let commit = async {
        // In one message, so that the idle limit holds for as long as the locks.
        if let Some(reset) = reset {
            tx.execute_unprepared(&format!("{reset}; COMMIT")).await?;
        }
        auto_rollback::commit(tx).await
    };
    commit
        .await
        .map_err(|error| match (code(&error), kind(&error)) {
            // No such savepoint: SeaORM tried to release that of a nested transaction.
            (Some(Code::Postgres(code)), _) if code == "3B001" => lost(),
            (Some(Code::MySql(1305)), _) => lost(),
            (_, Some(StoreErrorKind::Unavailable)) => StoreError::new(
                StoreErrorKind::CommitUnknown,
                COMMIT,
                DatabaseError::from(&error),
            ),
            _ if was_answered(&error) => failed(COMMIT, &error),
            _ => StoreError::new(
                StoreErrorKind::CommitUnknown,
                COMMIT,
                DatabaseError::from(&error),
            ),
        })
}

fn lost() -> StoreError {
    let why = DatabaseError::text("a nested transaction was still alive");
    StoreError::new(StoreErrorKind::TransactionLost, COMMIT, why)
}
