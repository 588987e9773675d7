//! Begins and commits transactions, and guards them with a savepoint so that a commit cannot report a false success.
//!
//! SeaORM's `commit()` returns `Ok` and commits nothing if a nested transaction is still alive. On PostgreSQL, it does so
//! too if the error of an earlier statement was ignored. MySQL ends a transaction at a deadlock, and then commits each
//! later statement separately. So outbox sets a savepoint, the *guard*, right after BEGIN, and releases it right before
//! COMMIT:
//!
//! | what happened | what fails |
//! |---|---|
//! | a statement failed on PostgreSQL, and its error was ignored | RELEASE, with 25P02 |
//! | a deadlock ended the transaction on MySQL | RELEASE, with 1305 |
//! | the handler committed, rolled back, or ran DDL on MySQL | RELEASE |
//! | a nested transaction is still alive | SeaORM's `commit()`, because RELEASE has also removed the nested savepoint |
//!
//! The RELEASE travels with an [echo], so that its success cannot be the answer to an earlier statement.
//!
//! Most transactions of `bus.begin()` need no guard: see [`unguarded`](super::unguarded).
//!
//! BEGIN and COMMIT run to completion even if their caller is cancelled. A cancelled BEGIN would leave a pooled connection
//! to MySQL inside a transaction, and a caller's time-out must not interrupt a COMMIT. Only the store's statement time-out
//! ends the wait for them, and outbox's pools then close the connection.

use std::sync::Arc;

use futures_util::FutureExt;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, IsolationLevel, RuntimeErr,
    TransactionTrait,
};

use crate::db::{
    auto_rollback,
    dialect::{self, Task, TransactionSession, read_identity},
    driver::{AnyTransaction, Nesting, SqlLibrary},
    echo,
    error::{Code, DatabaseError, NESTED_BEGIN, code, failed, is_out_of_step, kind, was_answered},
    last_statements::LastStatements,
    pools::{PoolRole, Pools, SessionFilter},
    rollback::{self, StateAtRollback},
    uncancelled::{DriverPanic, run_to_completion},
    upstream::NestedSavepoint,
};

/// The operation that errors of a BEGIN name.
pub(crate) const BEGIN: &str = "begin a transaction";
/// The operation that errors of a COMMIT name.
pub(crate) const COMMIT: &str = "commit a transaction";
/// The statement that sets the guard.
pub(crate) const SAVEPOINT: &str = "SAVEPOINT outbox_guard";
/// The statement that removes the guard. It fails if the guarded transaction has ended.
pub(crate) const RELEASE: &str = "RELEASE SAVEPOINT outbox_guard";

/// A transaction that has just begun on the handlers' pool or on the system's pool.
pub(crate) struct BegunTransaction {
    pub(crate) tx: AnyTransaction,
    /// The transaction's session on the server. It is `None` if the session also serves other clients, and on SQLite.
    pub(crate) session: Option<SessionFilter>,
}

/// Begins a transaction on the user's pool. `guard` is the statement that sets the guard savepoint, if the
/// transaction needs one now.
pub(crate) async fn begin(
    pools: Arc<Pools>,
    driver: SqlLibrary,
    isolation: Option<IsolationLevel>,
    guard: Option<&'static str>,
) -> Result<AnyTransaction, StoreError> {
    let begun = run_to_completion(async move {
        let db = pools.user().clone();
        let can_combine =
            driver == SqlLibrary::Sqlx && dialect::of_usable(&db).combines_boundaries();
        let tx = match guard {
            None => AnyTransaction::begin(db, driver, isolation).await?,
            Some(guard) if can_combine => {
                let begin = pools.dialect().begin(isolation);
                AnyTransaction::begin_sqlx(db, format!("{begin}; {guard}")).await?
            }
            Some(guard) => {
                let mut tx = AnyTransaction::begin(db, driver, isolation).await?;
                let session = set_and_identify(&tx, guard).await?;
                tx.hang_watch = pools.hang_watch(session);
                tx
            }
        };
        Failpoint::after(|| format!("{BEGIN}: BEGIN")).passed();
        Ok(tx)
    });
    panic_as_error(begun.await).map_err(|error| failed(BEGIN, &error))
}

/// Runs the statement `guard`. Returns the session of `tx` if the driver can hang, and the same round trip can find it.
async fn set_and_identify(
    tx: &AnyTransaction,
    guard: &str,
) -> Result<Option<SessionFilter>, DbErr> {
    let sessions = dialect::of_usable(tx).sessions();
    let sessions = sessions.filter(|_| tx.is_of_sqlx() && echo::can_hang(tx));
    let Some(TransactionSession::Queried { query, condition }) =
        sessions.map(|sessions| sessions.transaction_session())
    else {
        return tx.execute_unprepared(guard).await.map(|_| None);
    };
    let answer = tx.query_unprepared(format!("{guard}; {query}")).await;
    Ok(read_identity(answer)?
        .and_then(condition)
        .map(SessionFilter))
}

/// Begins a transaction on the handlers' pool, without the guard savepoint. The caller must set the guard, and can send
/// more statements in the same round trip.
pub(crate) async fn begin_unguarded(
    pools: Arc<Pools>,
    driver: SqlLibrary,
    isolation: Option<IsolationLevel>,
) -> Result<BegunTransaction, StoreError> {
    let begin = |db| AnyTransaction::begin(db, driver, isolation).boxed();
    let begun = begin_on_live_connection(&pools, PoolRole::Handlers, &begin)
        .await
        .map_err(|error| failed(BEGIN, &error))?;
    Failpoint::after(|| format!("{BEGIN}: BEGIN")).passed();
    Ok(begun)
}

/// Calls `begin` with a connection of the pool of `role`. If a connection proves dead, tries the next one. After a restart of
/// the server, all connections of the pool are dead.
async fn begin_on_live_connection(
    pools: &Arc<Pools>,
    role: PoolRole,
    begin: &(dyn Fn(DatabaseConnection) -> Task<'static, AnyTransaction> + Sync),
) -> Result<BegunTransaction, DbErr> {
    let mut dead_connections = 0;
    loop {
        let acquired = pools.acquire_with_session(role).await?;
        match uncancelled(pools.bounded_detached(None, begin(acquired.db))).await {
            Ok(tx) => {
                // Only the transaction now keeps the connection from returning to the pool. This
                // relies on undocumented behaviour of SeaORM, which `check` verifies.
                if let Some(attachment) = &acquired.attachment {
                    attachment.check()?;
                }
                let session = acquired.session;
                return Ok(BegunTransaction { tx, session });
            }
            Err(error) if dead_connections < pools.size(role) && lost_its_connection(&error) => {
                dead_connections += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Runs the statement `guard`, which sets the guard savepoint of a transaction that has just begun.
pub(crate) async fn set(tx: AnyTransaction, guard: &str) -> Result<AnyTransaction, StoreError> {
    match tx.execute_unprepared(guard).await {
        Ok(_) => Ok(tx),
        Err(error) => Err(failed(BEGIN, &error)),
    }
}

/// Returns whether `error` shows that an open connection has broken. A failure to get a connection does not count.
pub(crate) fn lost_its_connection(error: &DbErr) -> bool {
    kind(error) == Some(StoreErrorKind::Unavailable)
        && !matches!(error, DbErr::ConnectionAcquire(_) | DbErr::Conn(_))
}

/// Begins a transaction on the system's pool at READ COMMITTED, and runs `settings` in it. The transaction needs no guard,
/// because no code of the user runs in it. With sqlx, the settings travel with the BEGIN.
pub(crate) async fn begin_plain(
    pools: Arc<Pools>,
    library: SqlLibrary,
    settings: Option<String>,
) -> Result<AnyTransaction, DbErr> {
    let dialect = pools.dialect();
    let isolation = (!dialect.has_single_writer()).then_some(IsolationLevel::ReadCommitted);
    let begin = |db| {
        let settings = settings.clone();
        let pools = Arc::clone(&pools);
        let beginning = async move {
            // The pool knows of a pooler only when it has a connection.
            match settings.map(|settings| pools.lock_timeout().unwrap_or_default() + &settings) {
                Some(settings) if library == SqlLibrary::Sqlx => {
                    let text = format!("{}; {settings}", dialect.begin(isolation));
                    AnyTransaction::begin_sqlx(db, text).await
                }
                settings => {
                    let tx = AnyTransaction::begin(db, library, isolation).await?;
                    if let Some(settings) = settings {
                        tx.execute_unprepared(&settings).await?;
                    }
                    Ok(tx)
                }
            }
        };
        beginning.boxed()
    };
    let begun = begin_on_live_connection(&pools, PoolRole::System, &begin).await;
    Ok(begun?.tx)
}

/// Runs `work` to completion, even if the caller is cancelled. A panic of the driver becomes an error.
pub(crate) async fn uncancelled<T: Send + 'static>(
    work: impl Future<Output = Result<T, DbErr>> + Send + 'static,
) -> Result<T, DbErr> {
    panic_as_error(run_to_completion(work).await)
}

fn panic_as_error<T>(done: Result<Result<T, DbErr>, DriverPanic>) -> Result<T, DbErr> {
    done.unwrap_or_else(|panic| Err(DbErr::Exec(RuntimeErr::Internal(panic.to_string()))))
}

/// Runs `last_statements`, which must begin with [`RELEASE`], and commits. `reset` undoes the settings that would outlast
/// the transaction.
pub(crate) async fn commit(
    pools: &Arc<Pools>,
    tx: AnyTransaction,
    last_statements: LastStatements,
    reset: Option<&'static str>,
) -> Result<(), StoreError> {
    let own_pools = Arc::clone(pools);
    let work = async move {
        let dialect = own_pools.dialect();
        // Only sqlx says whether a nested transaction is open, which a combined COMMIT would commit too.
        if dialect.combines_boundaries() && matches!(tx.nesting().await, Nesting::Depth(1)) {
            return release_and_commit(tx, &last_statements.into_text(dialect)).await;
        }
        let tx = release(&own_pools, tx, last_statements, reset).await?;
        Failpoint::after(|| format!("{COMMIT}: RELEASE")).passed();
        send_commit(tx, reset).await
    };
    complete_commit(pools, work).await
}

/// Runs `check`, and commits the transaction that it returns. Both steps continue if the caller is cancelled.
pub(super) async fn commit_after(
    pools: &Arc<Pools>,
    check: impl Future<Output = Result<AnyTransaction, StoreError>> + Send + 'static,
) -> Result<(), StoreError> {
    complete_commit(pools, async move { send_commit(check.await?, None).await }).await
}

/// Releases the guard and commits, in one round trip. The server skips the COMMIT if an earlier statement fails.
///
/// sqlx still counts the transaction as open, and sends a ROLLBACK with the ping that returns the connection to its pool.
/// `AND CHAIN` begins an empty transaction for that ROLLBACK, which would otherwise cause a warning in the server's log.
async fn release_and_commit(tx: AnyTransaction, last_statements: &str) -> Result<(), StoreError> {
    let Err(error) = echo::run_before(&tx, last_statements, "; COMMIT AND CHAIN").await else {
        return Ok(());
    };
    let (failure, ended) = if code(&error).is_some_and(|code| code.is_failure_of_guard()) {
        let ended = rollback::end(tx, None).await;
        (guard_failed(&error, &ended), ended.map(drop))
    } else {
        (commit_failed(&error), echo::catch_up(&tx).await.map(drop))
    };
    match ended {
        // The error may belong to an earlier statement, so the server may have committed.
        Err(error) if is_out_of_step(&error) => Err(commit_unknown(&error)),
        _ => Err(failure),
    }
}

/// Runs `commit` to completion, even if the caller is cancelled.
async fn complete_commit(
    pools: &Arc<Pools>,
    commit: impl Future<Output = Result<(), StoreError>> + Send + 'static,
) -> Result<(), StoreError> {
    let work = async move {
        commit.await?;
        Failpoint::after(|| format!("{COMMIT}: COMMIT")).passed();
        Ok(())
    };
    match uncancelled(pools.bounded_detached(None, work.map(Ok))).await {
        Ok(committed) => committed,
        // The work has timed out, or the driver has panicked. The COMMIT may have reached the server.
        Err(error) => Err(commit_unknown(&error)),
    }
}

/// Runs `statements`, which release the guard. Rolls back and fails if the guarded transaction has ended, or cannot be committed.
async fn release(
    pools: &Pools,
    tx: AnyTransaction,
    statements: LastStatements,
    reset: Option<&str>,
) -> Result<AnyTransaction, StoreError> {
    if let Err(error) = Box::pin(statements.run(pools, &tx)).await {
        return Err(guard_failed(&error, &rollback::end(tx, reset).await));
    }
    // Usually SeaORM's `commit()` detects an open nested transaction. Two cases need an earlier check. With a `reset`,
    // outbox sends the COMMIT itself, which would also commit the nested transaction. With a single writer, a nested
    // transaction that is never dropped would hold the only write lock forever.
    let must_probe = reset.is_some() || dialect::of_usable(&tx).has_single_writer();
    let is_nested = match tx.nesting().await {
        Nesting::Depth(depth) => Ok(depth > 1),
        Nesting::Hidden(tx) if must_probe => has_nested(tx).await,
        Nesting::Hidden(_) => Ok(false),
    };
    let error = match is_nested {
        Ok(false) => return Ok(tx),
        Ok(true) => nested_still_alive(),
        Err(error) => failed(COMMIT, &error),
    };
    let _ = rollback::end(tx, reset).await;
    Err(error)
}

/// Converts the `error` of the guard's release, with the cause that the rollback has found.
fn guard_failed(error: &DbErr, rollback: &Result<StateAtRollback, DbErr>) -> StoreError {
    match rollback {
        Ok(StateAtRollback::EndedByDriver) => lost(NESTED_BEGIN),
        // The guard was still there, so the missing savepoint is that of a nested transaction. Nothing has committed alone.
        Ok(StateAtRollback::Open) if code(error) == Some(Code::Postgres("3B001".to_owned())) => {
            lost("the commit of a nested transaction was cancelled")
        }
        _ => not_released(error),
    }
}

/// Converts the error of the check that precedes a COMMIT, such as the release of the guard. A broken connection stays
/// `Unavailable`. Any other error means that the transaction cannot be committed, and becomes `TransactionLost`.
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

/// Returns whether a nested transaction is alive. The guard must have been released, which has removed the savepoints of
/// all nested transactions.
///
/// The function begins one more nested transaction, `probe`, whose savepoint sqlx names by its depth. The rollback to
/// the savepoint of depth 1 therefore succeeds only if sqlx counts no other nested transaction.
async fn has_nested(tx: &DatabaseTransaction) -> Result<bool, DbErr> {
    let probe = tx.begin().await?;
    let probe_is_outermost = tx
        .execute_unprepared(NestedSavepoint::ROLL_BACK_TO_OUTERMOST)
        .await
        .is_ok();
    probe.commit().await?;
    Ok(!probe_is_outermost)
}

async fn send_commit(tx: AnyTransaction, reset: Option<&str>) -> Result<(), StoreError> {
    // The reset removes the time-out for idle transactions, so it goes in one round trip with the COMMIT. Otherwise a
    // process that froze between the two would keep its locks forever.
    if let Some(reset) = reset {
        let committed = tx.execute_unprepared(&format!("{reset}; COMMIT")).await;
        committed.map_err(|error| commit_failed(&error))?;
    }
    let committed = auto_rollback::commit(tx).await;
    committed.map_err(|error| commit_failed(&error))
}

/// Converts the error of a COMMIT. The outcome is known only if the server has refused the COMMIT.
fn commit_failed(error: &DbErr) -> StoreError {
    match (code(error), kind(error)) {
        // These codes mean that a savepoint does not exist. SeaORM has tried to release that of a nested transaction.
        (Some(Code::Postgres(code)), _) if code == "3B001" => nested_still_alive(),
        (Some(Code::MySql(1305)), _) => nested_still_alive(),
        (_, Some(StoreErrorKind::Unavailable)) => commit_unknown(error),
        _ if was_answered(error) => failed(COMMIT, error),
        _ => commit_unknown(error),
    }
}

fn commit_unknown(error: &DbErr) -> StoreError {
    StoreError::new(
        StoreErrorKind::CommitUnknown,
        COMMIT,
        DatabaseError::from(error),
    )
}

fn nested_still_alive() -> StoreError {
    lost("a nested transaction was still alive")
}

/// Returns the error for a transaction that has not committed, for the reason `why`.
pub(crate) fn lost(why: &str) -> StoreError {
    StoreError::new(
        StoreErrorKind::TransactionLost,
        COMMIT,
        DatabaseError::text(why),
    )
}
