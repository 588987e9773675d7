//! Rolls a transaction back, and leaves its connection outside any transaction.
//!
//! SeaORM's `rollback()` is not enough. While a nested transaction is alive, it only goes back to a savepoint, and keeps
//! the locks. After the `begin` of a nested transaction was cancelled, it sends nothing.
//!
//! So this module sends `ROLLBACK` itself. The driver still counts the transaction and its nested ones as open, and will
//! send statements to end them. To give those statements something to end, this module begins an empty transaction with
//! the driver's savepoints: the *placeholder*.
//!
//! A rollback succeeds only if the connection is [in step](echo). Otherwise the pool closes the connection.

use outbox_core::error::StoreErrorKind;
use sea_orm::{ConnectionTrait, DbErr, TransactionTrait};

use crate::db::{
    dialect,
    driver::{AnyTransaction, Nesting},
    echo,
    error::{is_out_of_step, kind, was_answered},
    upstream::NestedSavepoint,
};

/// The most errors that can arrive late, as the results of later statements. One comes from a cancelled statement, and one
/// from the rollback of a dropped nested transaction.
const LATE_ERRORS: usize = 2;
/// The empty transaction that replaces a rolled-back one (the *placeholder*) gets the savepoints of sqlx's nested
/// transactions up to this depth. sqlx can then still end the nested transactions that it counts as open.
const DEEPEST_SAVEPOINT: NestedSavepoint = NestedSavepoint { depth: 8 };

/// The state in which a rollback has found its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateAtRollback {
    /// The transaction was still open, with its guard.
    Open,
    /// A statement was cancelled, and then a deadlock ended the transaction.
    Interrupted,
    /// The driver had rolled the transaction back, as it does if a nested `begin` is cancelled or fails.
    EndedByDriver,
    /// A statement had ended the transaction.
    Ended,
}

/// What [`force_placeholder`] has left on the connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placeholder {
    /// The placeholder is open, and the driver will end it.
    Open,
    /// The driver no longer counts the transaction as open, so the placeholder has been ended.
    Ended,
}

/// Rolls back a transaction that has the guard savepoint, and returns whether the transaction was still open. `reset`
/// is the statement that undoes the settings that would outlast the transaction.
pub(crate) async fn end(tx: AnyTransaction, reset: Option<&str>) -> Result<StateAtRollback, DbErr> {
    let state = match replace_guarded(&tx).await {
        // The pool closes the connection. Statements can have committed alone before, which the caller must still learn.
        Err(_) if matches!(tx.nesting().await, Nesting::Depth(0)) => {
            return Ok(StateAtRollback::EndedByDriver);
        }
        state => state?,
    };
    if let Some(reset) = reset {
        tx.execute_unprepared(reset).await?;
    }
    tx.rollback().await?;
    Ok(state)
}

/// Rolls a guarded transaction back on the server. Then begins the placeholder: an empty transaction for the driver to
/// end.
async fn replace_guarded(tx: &AnyTransaction) -> Result<StateAtRollback, DbErr> {
    // The first statement fails if the guard is gone, and the server then skips the others.
    let replace_if_open = format!(
        "ROLLBACK TO SAVEPOINT outbox_guard; ROLLBACK; {}",
        placeholder(tx)
    );
    // A late error of the kind `Busy` shows that a cancelled statement has met a conflict, such as a deadlock.
    let mut was_interrupted = skip_unread_answers(tx).await? == Some(StoreErrorKind::Busy);
    for _ in 0..=LATE_ERRORS {
        let Some(error) = refusal(echo::run(tx, &replace_if_open).await)? else {
            return Ok(StateAtRollback::Open);
        };
        was_interrupted |= kind(&error) == Some(StoreErrorKind::Busy);
    }
    let placeholder = force_placeholder(tx).await?;
    // The errors say something about the transaction only if they were the answers to these statements.
    echo::catch_up(tx).await?;
    Ok(match placeholder {
        Placeholder::Ended => StateAtRollback::EndedByDriver,
        Placeholder::Open if was_interrupted => StateAtRollback::Interrupted,
        Placeholder::Open => StateAtRollback::Ended,
    })
}

/// Rolls a transaction without a guard back on the server. Then begins the placeholder: an empty transaction for the
/// driver to end.
pub(super) async fn replace_unguarded(tx: &AnyTransaction) -> Result<(), DbErr> {
    echo::unless_hung(tx, skip_unread_answers(tx)).await?;
    // The errors of cancelled statements can arrive late, as the results of later statements. This loop consumes them,
    // so that they do not fail the statements of `force_placeholder`.
    for _ in 0..LATE_ERRORS {
        if try_execute(tx, "ROLLBACK; BEGIN").await?.is_none() {
            break;
        }
    }
    force_placeholder(tx).await.map(drop)
}

/// Rolls back any open transaction, and begins the empty placeholder transaction. If the driver no longer counts `tx`
/// as open, it would never end the placeholder, so this function ends it.
async fn force_placeholder(tx: &AnyTransaction) -> Result<Placeholder, DbErr> {
    // The ROLLBACK goes separately, because SQLite refuses it outside a transaction.
    try_execute(tx, "ROLLBACK").await?;
    try_execute(tx, &placeholder(tx)).await?;
    if driver_counts_as_open(tx).await? {
        return Ok(Placeholder::Open);
    }
    try_execute(tx, "ROLLBACK").await?;
    Ok(Placeholder::Ended)
}

/// Consumes the error of a cancelled statement, which SeaORM's rollback would otherwise return as its own. `tx` must have
/// no nested transactions.
pub(super) async fn read_late_error(tx: &AnyTransaction) -> Result<(), DbErr> {
    echo::unless_hung(tx, skip_unread_answers(tx)).await?;
    try_execute(tx, "ROLLBACK; BEGIN").await.map(drop)
}

/// Reads the answers of a cancelled statement, on databases where the next statement could otherwise hang. Returns the
/// kind of that statement's error.
async fn skip_unread_answers(tx: &AnyTransaction) -> Result<Option<StoreErrorKind>, DbErr> {
    if echo::can_hang(tx) {
        return echo::catch_up(tx).await;
    }
    Ok(None)
}

/// Runs `sql`, and returns its [`refusal`].
async fn try_execute(tx: &AnyTransaction, sql: &str) -> Result<Option<DbErr>, DbErr> {
    refusal(tx.execute_unprepared(sql).await)
}

/// Returns the error of a statement as a value, and fails only if the connection is broken.
fn refusal<T>(result: Result<T, DbErr>) -> Result<Option<DbErr>, DbErr> {
    match result {
        Err(error) if !was_answered(&error) && !is_out_of_step(&error) => Err(error),
        result => Ok(result.err()),
    }
}

/// Returns whether the driver still counts `tx` as open. The placeholder must be open.
///
/// With SeaORM, the function begins a nested transaction and rolls it back. If the driver counts `tx` as open, it uses a savepoint,
/// and the placeholder survives. Otherwise it sends `BEGIN` and `ROLLBACK`. The database then either refuses that
/// `BEGIN`, or ends the placeholder with all its savepoints.
async fn driver_counts_as_open(tx: &AnyTransaction) -> Result<bool, DbErr> {
    let outer = match tx.nesting().await {
        Nesting::Depth(depth) => return Ok(depth > 0),
        Nesting::Hidden(outer) => outer,
    };
    let Ok(nested) = outer.begin().await else {
        return Ok(false);
    };
    nested.rollback().await?;
    let error = try_execute(tx, &format!("ROLLBACK TO SAVEPOINT {DEEPEST_SAVEPOINT}")).await?;
    Ok(error.is_none())
}

/// Returns the statements that begin the placeholder. It is read-only where the database allows that, so that a nested
/// transaction which is still alive cannot commit any writes.
fn placeholder(tx: &AnyTransaction) -> String {
    let mut sql = dialect::of_usable(tx).begin_read_only().to_owned();
    for depth in 1..=DEEPEST_SAVEPOINT.depth {
        sql += &format!("; SAVEPOINT {}", NestedSavepoint { depth });
    }
    sql
}
