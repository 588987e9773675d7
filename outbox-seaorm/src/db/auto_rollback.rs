//! Ends a transaction that SQLite may have rolled back automatically, as it does when its disk is full.
//!
//! The driver can count such a transaction as open until a `COMMIT` or `ROLLBACK` succeeds. Later transactions on its
//! connection would then be savepoints, and would keep the write lock after a rollback. So this module gives the driver an
//! empty transaction to end.
//!
//! See <https://sqlite.org/lang_transaction.html#response_to_errors_within_a_transaction>.

use sea_orm::{ConnectionTrait, DbErr};

use super::{dialect, driver::AnyTransaction};

/// Commits `tx`, and fails if the database has already rolled it back.
pub(super) async fn commit(tx: AnyTransaction) -> Result<(), DbErr> {
    if is_possible(&tx)
        && let Err(error) = tx.execute_unprepared("COMMIT; BEGIN").await
    {
        let _ = rollback(tx).await;
        return Err(error);
    }
    tx.commit().await
}

/// Rolls `tx` back, and succeeds even if the database has already done so.
pub(super) async fn rollback(tx: AnyTransaction) -> Result<(), DbErr> {
    if is_possible(&tx) {
        // BEGIN fails if the transaction is still open. In both cases, the driver then has a transaction to roll back.
        let _ = tx.execute_unprepared("BEGIN").await;
    }
    tx.rollback().await
}

/// Returns whether the database of `tx` can roll a transaction back without the driver noticing. Only SQLite can.
pub(super) fn is_possible(tx: &impl ConnectionTrait) -> bool {
    dialect::of_usable(tx).can_roll_back_unnoticed()
}
