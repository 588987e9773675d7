//! Ends a transaction of the application that has no [guard](super::guard).
//!
//! The guard costs two round trips, and most transactions do not need it. Their [`TransactionHistory`] says what the commit
//! must check instead.

use std::sync::Arc;

use outbox_core::error::StoreError;
use sea_orm::{ConnectionTrait, DbErr, TransactionTrait};

use super::{
    driver::{AnyTransaction, Nesting},
    echo,
    error::is_out_of_step,
    guard::{self, RELEASE, SAVEPOINT},
    last_statements::LastStatements,
    pools::Pools,
    rollback,
    upstream::NestedSavepoint,
};

/// What has happened in a transaction without a guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionHistory {
    /// Each statement [was plain](is_plain), which means a single query or change of rows, and has succeeded.
    Intact,
    /// A plain statement has failed or was cancelled. The server may have ended the transaction.
    Interrupted,
    /// The application has used SeaORM's `DatabaseTransaction` directly, where outbox cannot see its statements. It may have
    /// ignored an error, ended the transaction, or left a nested transaction open.
    Lent,
}

/// Returns whether `sql` is a single statement that cannot end a transaction without an error, and sets no savepoint.
pub(crate) fn is_plain(sql: &str) -> bool {
    const VERBS: [&str; 5] = ["SELECT", "INSERT", "UPDATE", "DELETE", "WITH"];
    let statement = sql.trim().trim_end_matches(';');
    let verb = statement.split_whitespace().next().unwrap_or_default();
    VERBS.iter().any(|plain| plain.eq_ignore_ascii_case(verb)) && !statement.contains(';')
}

/// Runs `last_statements` and commits, unless the transaction has ended or has an open nested one.
pub(crate) async fn commit(
    pools: &Arc<Pools>,
    tx: AnyTransaction,
    history: TransactionHistory,
    last_statements: LastStatements,
) -> Result<(), StoreError> {
    let own_pools = Arc::clone(pools);
    let checked = async move {
        match Box::pin(probe(&own_pools, &tx, history, last_statements)).await {
            Ok(()) => Ok(tx),
            Err(error) if is_out_of_step(&error) => {
                tx.close();
                Err(guard::not_released(&error))
            }
            Err(error) => {
                let _ = Box::pin(roll_back(tx, history)).await;
                Err(guard::not_released(&error))
            }
        }
    };
    guard::commit_after(pools, checked).await
}

/// Fails if the transaction cannot be committed. The last round trip of the check also has `last_statements`.
///
/// Setting and releasing a savepoint shows that the transaction is alive. PostgreSQL refuses a savepoint in a transaction
/// that has failed. MySQL forgets a savepoint at once if no transaction is open.
async fn probe(
    pools: &Pools,
    tx: &AnyTransaction,
    history: TransactionHistory,
    last_statements: LastStatements,
) -> Result<(), DbErr> {
    let last_statements = match history {
        TransactionHistory::Intact => last_statements,
        TransactionHistory::Interrupted => last_statements.after(format!("{SAVEPOINT}; {RELEASE}")),
        TransactionHistory::Lent => {
            echo::unless_hung(tx, probe_with_nested(tx)).await?;
            last_statements.after(RELEASE)
        }
    };
    last_statements.run(pools, tx).await
}

/// Sets the guard, whose release fails if the transaction has ended. Fails if a nested transaction is open.
///
/// sqlx names the savepoint of a nested transaction by its depth. This function sets a decoy savepoint with the name
/// for depth 1, begins `nested`, and rolls back to that name. If no other nested transaction is open, `nested` has that
/// name too, and the rollback goes back only to `nested`. Otherwise the rollback goes back to the decoy and removes the
/// savepoint of `nested`, whose commit then fails.
async fn probe_with_nested(tx: &AnyTransaction) -> Result<(), DbErr> {
    let decoy = NestedSavepoint::OUTERMOST;
    echo::run(tx, &format!("SAVEPOINT {decoy}; {SAVEPOINT}")).await?;
    let Nesting::Hidden(tx) = tx.nesting().await else {
        return Ok(());
    };
    let nested = tx.begin().await?;
    tx.execute_unprepared(NestedSavepoint::ROLL_BACK_TO_OUTERMOST)
        .await?;
    nested.commit().await
}

/// Rolls back, and leaves the connection outside any transaction.
pub(crate) async fn roll_back(
    tx: AnyTransaction,
    history: TransactionHistory,
) -> Result<(), DbErr> {
    let in_step = match history {
        TransactionHistory::Intact => Ok(()),
        TransactionHistory::Interrupted => rollback::read_late_error(&tx).await,
        TransactionHistory::Lent => rollback::replace_unguarded(&tx).await,
    };
    if let Err(error) = in_step {
        tx.close();
        return Err(error);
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
