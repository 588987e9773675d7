//! Rolls a transaction back, and leaves its connection outside any transaction.
//!
//! SeaORM's `rollback()` is not enough. While a nested transaction is alive, it only goes back to a savepoint, and keeps
//! the locks. After the `begin` of a nested transaction was cancelled, it sends nothing.
//!
//! So this module sends `ROLLBACK` itself. The driver still counts the transaction and its nested ones as open, and will
//! send statements to end them. To give those statements something to end, this module begins an empty transaction with
//! the driver's savepoints: the *placeholder*.

use outbox_core::error::StoreErrorKind;
use sea_orm::{ConnectionTrait, DbErr, TransactionTrait};

use crate::db::{
    dialect,
    driver::{AnyTransaction, Nesting},
    error::{kind, was_answered},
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
    /// A statement was cancelled, and then the driver or a deadlock ended the transaction.
    Interrupted,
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
    let state = replace_guarded(&tx).await?;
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
        let Some(error) = try_execute(tx, &replace_if_open).await? else {
            return Ok(StateAtRollback::Open);
        };
        was_interrupted |= kind(&error) == Some(StoreErrorKind::Busy);
    }
    let placeholder = force_placeholder(tx).await?;
    if was_interrupted || placeholder == Placeholder::Ended {
        Ok(StateAtRollback::Interrupted)
    } else {
        Ok(StateAtRollback::Ended)
    }
}

/// Rolls a transaction without a guard back on the server. Then begins the placeholder: an empty transaction for the
/// driver to end.
pub(super) async fn replace_unguarded(tx: &AnyTransaction) -> Result<(), DbErr> {
    skip_unread_answers(tx).await?;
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
    skip_unread_answers(tx).await?;
    try_execute(tx, "ROLLBACK; BEGIN").await.map(drop)
}

/// Brings the driver back in step with its server after a cancelled statement, on databases that need this. Returns the
/// kind of the error that the driver has read, which can be a late error of the cancelled statement.
async fn skip_unread_answers(tx: &AnyTransaction) -> Result<Option<StoreErrorKind>, DbErr> {
    let Some(failing) = dialect::of_usable(tx).resynchronizing_statement() else {
        return Ok(None);
    };
    let error = try_execute(tx, failing).await?;
    Ok(error.as_ref().and_then(kind))
}

/// Runs `sql`. Returns the database's error as a value, and fails only if the connection fails.
async fn try_execute(tx: &AnyTransaction, sql: &str) -> Result<Option<DbErr>, DbErr> {
    match tx.execute_unprepared(sql).await {
        Err(error) if !was_answered(&error) => Err(error),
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
