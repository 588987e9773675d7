//! Runs outbox's queries while a handler's transaction is open.

use outbox_core::error::StoreError;
use sea_orm::DbErr;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, Query},
        error::failed,
        rows::{SqlRow, read_all},
    },
};

/// Reads rows without changing what a handler sees. `tx` is the handler's transaction, if it has begun.
pub(crate) async fn read_beside<T>(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    operation: &'static str,
    select: Fragment,
    read: impl FnMut(SqlRow<'_>) -> Result<T, DbErr>,
) -> Result<Vec<T>, StoreError> {
    let query = store.statement(select);
    // On MySQL, a query in the transaction would fix its snapshot before the handler has taken its locks. With
    // `share_connections`, a second connection may never become free.
    let would_fix_snapshot = store.dialect().reads_old_snapshot() && !store.connections.shared();
    let rows = match tx.filter(|_| !would_fix_snapshot) {
        Some(tx) => tx
            .rows(query)
            .await
            .map_err(|error| failed(operation, &error))?,
        None => store.query(operation, query).await?,
    };
    read_all(&rows, read).map_err(|error| failed(operation, &error))
}
