//! Ends a transaction that SQLite may have rolled back automatically, as it does when its disk is full.
//!
//! The driver counts such a transaction as open until a `COMMIT` or `ROLLBACK` succeeds. Later transactions on its connection
//! would be savepoints, and would keep the write lock after a rollback. So the driver gets an empty transaction to end.
//!
//! See <https://sqlite.org/lang_transaction.html#response_to_errors_within_a_transaction>.

use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr};

/// On other databases, this is SeaORM's `commit`.
pub(super) async fn commit(tx: DatabaseTransaction) -> Result<(), DbErr> {
    if is_possible(&tx)
        && let Err(error) = tx.execute_unprepared("COMMIT; BEGIN").await
    {
        let _ = rollback(tx).await;
        return Err(error);
    }
    tx.commit().await
}

/// On other databases, this is SeaORM's `rollback`.
pub(super) async fn rollback(tx: DatabaseTransaction) -> Result<(), DbErr> {
    if is_possible(&tx) {
        // This fails if the transaction is still open.
        let _ = tx.execute_unprepared("BEGIN").await;
    }
    tx.rollback().await
}

pub(super) fn is_possible(tx: &DatabaseTransaction) -> bool {
    tx.get_database_backend() == DbBackend::Sqlite
}
