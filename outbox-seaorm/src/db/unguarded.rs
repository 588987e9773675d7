//! Ends a transaction of the application that has no [guard](super::guard).
//!
//! The guard costs two round trips, and most transactions do not need it. Their [`TransactionHistory`] says what must be checked instead.

use std::sync::Arc;

use outbox_core::error::StoreError;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, TransactionTrait};

use super::{
    guard::{self, RELEASE, SAVEPOINT},
    pools::Pools,
    rollback,
};

/// What has happened in a transaction without a guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionHistory {
    /// Each statement [was plain](is_plain), and has succeeded.
    Intact,
    /// A plain statement has failed or was cancelled. The server can have ended the transaction.
    Interrupted,
    /// Other code has had SeaORM's handle. It can also have ended the transaction, or left a nested one open.
    Lent,
}

/// Whether `sql` is a single statement that cannot end a transaction without an error, and sets no savepoint.
pub(crate) fn is_plain(sql: &str) -> bool {
    const VERBS: [&str; 5] = ["SELECT", "INSERT", "UPDATE", "DELETE", "WITH"];
    let sql = sql.trim().trim_end_matches(';');
    let verb = sql.split_whitespace().next().unwrap_or_default();
    VERBS.iter().any(|plain| plain.eq_ignore_ascii_case(verb)) && !sql.contains(';')
}

/// Commits, unless the transaction has ended or has an open nested one.
pub(crate) async fn commit(
    pools: &Arc<Pools>,
    tx: DatabaseTransaction,
    history: TransactionHistory,
) -> Result<(), StoreError> {
    let checked = async move {
        match probe(&tx, history).await {
            Ok(()) => Ok(tx),
            Err(error) => {
                let _ = roll_back(tx, history).await;
                Err(guard::not_released(&error))
            }
        }
    };
    guard::commit_after(pools, checked, None).await
}

async fn probe(tx: &DatabaseTransaction, history: TransactionHistory) -> Result<(), DbErr> {
    // PostgreSQL refuses a savepoint in a transaction that has failed. On MySQL, a savepoint outside a transaction is gone at once.
    let last = match history {
        TransactionHistory::Intact => return Ok(()),
        TransactionHistory::Interrupted => format!("{SAVEPOINT}; {RELEASE}"),
        TransactionHistory::Lent => {
            // sqlx names a savepoint by its depth. If no nested transaction is open, `nested` is `_sqlx_savepoint_1`, too, and the
            // rollback only goes back to `nested`. Otherwise it goes back to our savepoint of that name, and removes `nested`.
            tx.execute_unprepared(&format!("SAVEPOINT _sqlx_savepoint_1; {SAVEPOINT}"))
                .await?;
            let nested = tx.begin().await?;
            tx.execute_unprepared("ROLLBACK TO SAVEPOINT _sqlx_savepoint_1")
                .await?;
            nested.commit().await?;
            RELEASE.to_owned()
        }
    };
    tx.execute_unprepared(&last).await.map(drop)
}

/// Rolls back, and leaves the connection outside any transaction.
pub(crate) async fn roll_back(
    tx: DatabaseTransaction,
    history: TransactionHistory,
) -> Result<(), DbErr> {
    match history {
        TransactionHistory::Intact => {}
        TransactionHistory::Interrupted => rollback::read_late_error(&tx).await?,
        TransactionHistory::Lent => rollback::replace_unguarded(&tx).await?,
    }
    tx.rollback().await
}

#[cfg(test)]
mod tests {
    use super::is_plain;

    #[test]
    fn only_a_single_query_or_change_of_rows_is_plain() {
        for sql in [
            "SELECT 1",
            " insert\nINTO t VALUES (1);\n",
            "WITH a AS (SELECT 1) DELETE FROM t",
        ] {
            assert!(is_plain(sql), "{sql}");
        }
        for sql in [
            "",
            "COMMIT",
            "CALL p()",
            "SELECT 1; ROLLBACK",
            "/* SELECT */ ROLLBACK",
            "SELECTED",
        ] {
            assert!(!is_plain(sql), "{sql}");
        }
    }
}
