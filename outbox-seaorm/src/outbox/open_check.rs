//! Finds out whether a publisher's connection is inside a transaction. Outside one, an event's INSERT would commit at
//! once, even if the publisher's other changes roll back.

use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::DbErr;

use crate::{
    SeaOrm,
    db::{
        dialect::{EndDetection, ProbeFailure, Query, sql},
        error::{Code, NESTED_BEGIN, code, failed, refused},
    },
};

pub(super) const ENDED: &str = "the database rolled this transaction back after an error, such as a deadlock, and the program \
    ignored that error; begin a new transaction";

pub(super) const CANCELLED: &str = "a statement of this transaction was cancelled, and the driver for MySQL may now misread \
    each answer; drop the transaction, and begin a new one";

/// The error with which `Dialect::fail_outside_transaction` fails on MariaDB: a number is out of range.
const OUTSIDE_TRANSACTION: Code = Code::MySql(1690);

const NO_TRANSACTION: &str = "`publish_checked` has published nothing. \
    In a hook such as `after_save`, the row is already saved. Save it in a transaction: \
    `let tx = bus.begin().await?; model.save(&tx).await?; tx.commit().await?;`";

/// Fails unless `connection`, which can be a pool, is inside a transaction.
pub(super) async fn check_in_transaction(
    store: &SeaOrm,
    connection: &dyn Query,
    operation: &'static str,
) -> Result<(), StoreError> {
    match is_in_transaction(store, connection).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(refused(
            StoreErrorKind::NoTransaction,
            operation,
            NO_TRANSACTION,
        )),
        // A transaction of `Bus::begin` refuses each statement with this text, once it is rolled back.
        Err(DbErr::Custom(text)) if [ENDED, NESTED_BEGIN, CANCELLED].contains(&text.as_str()) => {
            Err(refused(StoreErrorKind::TransactionLost, operation, text))
        }
        Err(error) => Err(failed(operation, &error)),
    }
}

/// Asks the database whether `connection` is inside a transaction. This takes one round trip.
async fn is_in_transaction(store: &SeaOrm, connection: &dyn Query) -> Result<bool, DbErr> {
    let probe = store.dialect().transaction_probe();
    let has_failed = match connection.run_unprepared(probe.sql).await {
        Ok(_) => false,
        Err(error) if code(&error) == Some(probe.error) => true,
        Err(error) => return Err(error),
    };
    Ok(match probe.fails {
        ProbeFailure::InsideTransaction => has_failed,
        ProbeFailure::OutsideTransaction => !has_failed,
    })
}

/// Fails if the database has ended the transaction, as MySQL does at a deadlock and SQLite at a full disk.
///
/// On PostgreSQL and MariaDB, the next write fails in that case. So there this function succeeds without a round trip.
pub(super) async fn check_open(
    store: &SeaOrm,
    tx: &dyn Query,
    operation: &'static str,
) -> Result<(), StoreError> {
    match has_ended(store, tx).await {
        Ok(false) => Ok(()),
        Ok(true) => Err(ended(operation)),
        Err(error) => Err(failed(operation, &error)),
    }
}

async fn has_ended(store: &SeaOrm, tx: &dyn Query) -> Result<bool, DbErr> {
    let needs_probe = match store.dialect().end_detection() {
        EndDetection::WriteFails => false,
        EndDetection::Probe => true,
        EndDetection::ProbeUnlessMariaDb { detect } => !is_mariadb(store, tx, detect).await?,
    };
    Ok(needs_probe && !is_in_transaction(store, tx).await?)
}

/// Returns whether the server is MariaDB. Only the store's first call runs the query `sql`.
async fn is_mariadb(store: &SeaOrm, tx: &dyn Query, sql: &'static str) -> Result<bool, DbErr> {
    if let Some(known) = store.inner.is_mariadb.get() {
        return Ok(*known);
    }
    let row = tx.row(store.statement(sql!("{sql}"))).await?;
    Ok(*store.inner.is_mariadb.get_or_init(|| row.is_some()))
}

/// Converts the error of a statement that contains `Dialect::fail_outside_transaction`.
pub(super) fn write_failed(operation: &'static str, error: &DbErr) -> StoreError {
    match code(error) {
        Some(OUTSIDE_TRANSACTION) => ended(operation),
        _ => failed(operation, error),
    }
}

fn ended(operation: &'static str) -> StoreError {
    refused(StoreErrorKind::TransactionLost, operation, ENDED)
}
