//! Rolls back a guarded transaction, and leaves its connection outside any transaction.
//!
//! SeaORM's `rollback()` is not enough. While a nested transaction is alive, it only goes back to a savepoint, and keeps
//! the locks. After the `begin` of a nested transaction was cancelled, it sends nothing.

use outbox_core::error::StoreErrorKind;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, TransactionTrait};

use crate::db::error::{kind, was_answered};

/// The errors of a cancelled statement and of a dropped savepoint arrive as the results of the next statements.
const LATE_ERRORS: usize = 2;

/// The state of a transaction before its rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Open,
    /// The driver or a deadlock had ended it, after a statement was cancelled.
    Interrupted,
    /// A statement had ended it.
    Ended,
}

/// Rolls back. `reset` undoes the settings that would outlast the transaction.
pub(crate) async fn end(tx: DatabaseTransaction, reset: Option<&str>) -> Result<State, DbErr> {
    let state = replace_with_placeholder(&tx).await?;
    if let Some(reset) = reset {
        tx.execute_unprepared(reset).await?;
    }
    tx.rollback().await.map(|()| state)
}

/// Ends the transaction on the server, and begins an empty one.
async fn replace_with_placeholder(tx: &DatabaseTransaction) -> Result<State, DbErr> {
    let placeholder = placeholder(tx.get_database_backend());
    let if_open = format!("ROLLBACK TO SAVEPOINT outbox_guard; ROLLBACK; {placeholder}");
    let mut state = State::Ended;
    if skip_unread_answers(tx).await? == Some(StoreErrorKind::Busy) {
        state = State::Interrupted;
    }
    for _ in 0..=LATE_ERRORS {
        match refusal(tx, &if_open).await? {
            None => return Ok(State::Open),
            Some(error) if kind(&error) == Some(StoreErrorKind::Busy) => state = State::Interrupted,
            Some(_) => {}
        }
    }
    if !force_placeholder(tx).await? {
        state = State::Interrupted;
    }
    Ok(state)
}

/// The same for a transaction without a guard.
pub(super) async fn replace_unguarded(tx: &DatabaseTransaction) -> Result<(), DbErr> {
    skip_unread_answers(tx).await?;
    for _ in 0..LATE_ERRORS {
        if refusal(tx, "ROLLBACK; BEGIN").await?.is_none() {
            break;
        }
    }
    force_placeholder(tx).await.map(drop)
}

/// Begins the placeholder, whether a transaction is open or not. If the driver no longer counts `tx` as open, it would not end
/// the placeholder. This then ends it, and returns `false`.
async fn force_placeholder(tx: &DatabaseTransaction) -> Result<bool, DbErr> {
    // SQLite refuses a ROLLBACK without a transaction.
    refusal(tx, "ROLLBACK").await?;
    refusal(tx, &placeholder(tx.get_database_backend())).await?;
    let is_counted = is_counted(tx).await?;
    if !is_counted {
        refusal(tx, "ROLLBACK").await?;
    }
    Ok(is_counted)
}

/// Reads the error of a cancelled statement, which SeaORM's rollback would return. For a transaction without nested ones.
pub(super) async fn read_late_error(tx: &DatabaseTransaction) -> Result<(), DbErr> {
    skip_unread_answers(tx).await?;
    refusal(tx, "ROLLBACK; BEGIN").await.map(drop)
}

/// Brings a connection to MySQL back in step with its server. Returns the kind of the error that was read.
///
/// If a statement is cancelled while it is prepared, sqlx 0.9 takes the description of its parameters for the next result.
/// It then waits for the end of that result for ever. An error ends each result, so this sends a statement that fails.
async fn skip_unread_answers(tx: &DatabaseTransaction) -> Result<Option<StoreErrorKind>, DbErr> {
    if tx.get_database_backend() != DbBackend::MySql {
        return Ok(None);
    }
    let error = refusal(tx, "RELEASE SAVEPOINT outbox_none").await?;
    Ok(error.as_ref().and_then(kind))
}

/// Runs `sql`. Returns the database's error as a value, and fails only if the connection does.
async fn refusal(tx: &DatabaseTransaction, sql: &str) -> Result<Option<DbErr>, DbErr> {
    match tx.execute_unprepared(sql).await {
        Err(error) if !was_answered(&error) => Err(error),
        result => Ok(result.err()),
    }
}

/// Whether the driver still counts `tx` as open. If not, a nested transaction is refused, or ends the placeholder.
async fn is_counted(tx: &DatabaseTransaction) -> Result<bool, DbErr> {
    let Ok(nested) = tx.begin().await else {
        return Ok(false);
    };
    nested.rollback().await?;
    Ok(refusal(tx, "ROLLBACK TO SAVEPOINT _sqlx_savepoint_8")
        .await?
        .is_none())
}

/// Begins an empty transaction in place of the one that was ended, so that SeaORM's count of
/// transactions still fits, with the savepoints that nested ones may still ask for. Read-only, as
/// a nested one that lives on must not commit its writes; SQLite has no such transactions.
fn placeholder(backend: DbBackend) -> String {
    let begin = match backend {
        DbBackend::Postgres => "BEGIN READ ONLY",
        DbBackend::MySql => "START TRANSACTION READ ONLY",
        _ => "BEGIN",
    };
    let savepoints = (1..=8).map(|depth| format!("; SAVEPOINT _sqlx_savepoint_{depth}"));
    savepoints.fold(begin.to_owned(), |sql, savepoint| sql + &savepoint)
}
