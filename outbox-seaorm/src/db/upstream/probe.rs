//! Checks the assumptions whose failure could lose an effect, with the versions that the user's program has.
//!
//! The probe takes one connection, and runs in one transaction that it rolls back. It reads and writes no table, so it
//! needs no right and takes no lock. It leaves nothing in the session, so it works behind a pooler.

use outbox_core::error::StoreErrorKind;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, Statement, TransactionTrait,
};

use crate::db::{
    dialect::ProbeQueries,
    error::{kind, was_answered},
};

/// The savepoint by which the probe recognises its transaction.
const SAVEPOINT: &str = "outbox_probe";

/// The result of a probe that could run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Assumptions {
    Hold,
    /// The text says what the library does instead.
    Broken(&'static str),
}

pub(crate) async fn probe(
    db: DatabaseConnection,
    queries: Option<ProbeQueries>,
) -> Result<Assumptions, DbErr> {
    let outer = db.begin().await?;
    if !runs_all_statements(&outer).await? {
        return Ok(Assumptions::Broken(
            "`execute_unprepared` does not run all statements of a text",
        ));
    }
    if let Some(queries) = queries
        && outer
            .execute_unprepared(queries.two_rows)
            .await?
            .rows_affected()
            != 2
    {
        return Ok(Assumptions::Broken(
            "`execute_unprepared` does not add up the rows of its statements",
        ));
    }
    let nested = outer.begin().await?;
    // A refusal of this commit would be as safe as the release of a savepoint.
    let _ = outer.commit().await;
    if !succeeds(&nested, &format!("ROLLBACK TO SAVEPOINT {SAVEPOINT}")).await? {
        return Ok(Assumptions::Broken(
            "`commit` ends a transaction whose nested transaction is still open",
        ));
    }
    if let Some(queries) = queries
        && has_row(&nested, queries.late_error).await?
    {
        return Ok(Assumptions::Broken(
            "`query_one_raw` hides an error that follows the first row",
        ));
    }
    // The driver now takes `nested` for the outermost transaction, so this rolls everything back.
    nested.rollback().await?;
    Ok(Assumptions::Hold)
}

/// Sets [`SAVEPOINT`] with the second statement of a text, and returns whether the savepoint exists.
async fn runs_all_statements(tx: &DatabaseTransaction) -> Result<bool, DbErr> {
    tx.execute_unprepared(&format!(
        "SAVEPOINT {SAVEPOINT}_first; SAVEPOINT {SAVEPOINT}"
    ))
    .await?;
    succeeds(tx, &format!("ROLLBACK TO SAVEPOINT {SAVEPOINT}")).await
}

async fn has_row(tx: &DatabaseTransaction, sql: &str) -> Result<bool, DbErr> {
    let query = Statement::from_string(tx.get_database_backend(), sql);
    is_accepted(tx.query_one_raw(query).await)
}

async fn succeeds(tx: &DatabaseTransaction, sql: &str) -> Result<bool, DbErr> {
    is_accepted(tx.execute_unprepared(sql).await)
}

/// Returns whether the server has accepted a statement. Fails if the statement could not run, as in an outage.
fn is_accepted<T>(result: Result<T, DbErr>) -> Result<bool, DbErr> {
    match result {
        Ok(_) => Ok(true),
        Err(error) if was_answered(&error) && kind(&error) == Some(StoreErrorKind::Other) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
