//! Proves that a connection is *in step*: the answer that its driver reads belongs to the statement that it has sent last.
//!
//! sqlx loses count of a server's answers after some operations:
//!
//! | database | operation |
//! |---|---|
//! | PostgreSQL | a `COPY` that is dropped, cancelled or half read. SeaORM's transaction has no such operation |
//! | MySQL, MariaDB | a statement that is cancelled while it is prepared, or in the middle of a packet |
//!
//! Each later statement then gets an earlier one's answer, also a `COMMIT`. So the statements that end a transaction
//! include an *echo*: a statement that the server answers with a random value.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt;
use outbox_core::error::StoreErrorKind;
use sea_orm::{ConnectionTrait, DbErr};
use tokio::time::timeout;
use uuid::Uuid;

use super::{
    dialect::{self, Echo},
    driver::{AnyTransaction, db_error},
    error::{has_message, is_out_of_step, kind, was_answered},
};

/// The longest wait for an echo. It can follow a cancelled statement, which waits up to 50 seconds for a lock on MySQL.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// Each try reads at least one outstanding answer. A transaction has a few of them per abandoned operation.
const MOST_TRIES: usize = 1000;
/// If this many tries get the answer of an earlier try, the connection stays behind.
const TRIES_BEHIND: usize = 3;

fn echo_of(tx: &AnyTransaction) -> Option<Echo> {
    let echo = dialect::of_usable(tx).echo()?;
    (tx.is_of_sqlx() || echo == Echo::Error).then_some(echo)
}

/// Returns whether a cancelled statement can leave the driver waiting for an answer that never comes.
pub(crate) fn can_hang(tx: &impl ConnectionTrait) -> bool {
    dialect::of_usable(tx).echo() == Some(Echo::Error)
}

/// Awaits short statements on `tx`. If the driver can hang and no [watch](super::pools::HangWatch) knows its session,
/// only the time shows a hang. After that error, [close](AnyTransaction::close) the transaction.
pub(super) async fn unless_hung<T>(
    tx: &AnyTransaction,
    statements: impl Future<Output = Result<T, DbErr>>,
) -> Result<T, DbErr> {
    if !can_hang(tx) || tx.hang_watch.is_some() {
        return statements.await;
    }
    let answer = timeout(HUNG_AFTER, Box::pin(statements)).await;
    answer.unwrap_or_else(|_| Err(out_of_step()))
}

/// Runs `statements`, which return no row. Succeeds only if the answer is theirs.
pub(super) async fn run(tx: &AnyTransaction, statements: &str) -> Result<(), DbErr> {
    run_before(tx, statements, "").await
}

/// Works like [`run`], and sends `last` after the echo. `last` begins with a semicolon, and needs an [`Echo::Row`].
pub(super) async fn run_before(
    tx: &AnyTransaction,
    statements: &str,
    last: &str,
) -> Result<(), DbErr> {
    let Some(echo) = echo_of(tx) else {
        return execute(tx, &format!("{statements}{last}")).await;
    };
    let value = Uuid::new_v4().to_string();
    let separator = if statements.is_empty() { "" } else { "; " };
    let sql = format!("{statements}{separator}{}{last}", echo.statement(&value));
    let is_echoed = match echo {
        Echo::Row => {
            let rows = without_panic(tx.query_unprepared(sql)).await?;
            let answer = rows.last().map(|row| row.try_get_by_index::<String>(0));
            matches!(answer, Some(Ok(answer)) if answer == value)
        }
        Echo::Error => match execute(tx, &sql).await {
            Err(error) if has_message(&error, &value) => true,
            answer => answer.map(|()| false)?,
        },
    };
    is_echoed.then_some(()).ok_or_else(out_of_step)
}

/// Reads the outstanding answers of a transaction that will not commit. Returns the kind of the first error that it has
/// read, which can be the late error of a cancelled statement.
///
/// After an error, drop the transaction. Its connection is then broken, or has unread errors. sqlx's ping fails in both
/// cases, so the pool closes the connection.
pub(super) async fn catch_up(tx: &AnyTransaction) -> Result<Option<StoreErrorKind>, DbErr> {
    let Some(echo) = echo_of(tx) else {
        return Ok(None);
    };
    // A failing statement leaves a line in PostgreSQL's log, so the usual case has none.
    if echo == Echo::Row && run(tx, "").await.is_ok() {
        return Ok(None);
    }
    let caught_up = timeout(LONGEST_WAIT, fail_until_in_step(tx, echo)).await;
    caught_up.unwrap_or_else(|_| Err(out_of_step()))
}

/// Sends failing statements until one of them gets its own error.
async fn fail_until_in_step(
    tx: &AnyTransaction,
    echo: Echo,
) -> Result<Option<StoreErrorKind>, DbErr> {
    let series = format!("outbox checks its connection {}", Uuid::new_v4());
    let mut late_error = None;
    let mut tries_behind = 0;
    for number in 0..MOST_TRIES {
        let value = format!("{series} ({number})");
        match execute(tx, &echo.failing_statement(&value)).await {
            Err(error) if has_message(&error, &value) => return Ok(late_error),
            Err(error) if has_message(&error, &series) => tries_behind += 1,
            Err(error) if was_answered(&error) => late_error = late_error.or(kind(&error)),
            Err(error) if !is_out_of_step(&error) => return Err(error),
            _ => {}
        }
        if tries_behind == TRIES_BEHIND {
            break;
        }
    }
    Err(out_of_step())
}

async fn execute(tx: &AnyTransaction, sql: &str) -> Result<(), DbErr> {
    let statement = without_panic(tx.execute_unprepared(sql));
    let answer = match &tx.hang_watch {
        Some(watch) => watch.run(statement).await,
        None => statement.await,
    };
    answer.map(drop)
}

/// The driver can panic when it parses an answer that it has not expected.
async fn without_panic<T>(work: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
    let done = AssertUnwindSafe(work).catch_unwind().await;
    done.unwrap_or_else(|_| Err(out_of_step()))
}

fn out_of_step() -> DbErr {
    let message = "the answer belongs to an earlier statement";
    db_error(sqlx::Error::Protocol(message.to_owned()))
}
