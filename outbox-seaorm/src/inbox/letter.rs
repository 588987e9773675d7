//! Looks for the dead letter of a message, before a copy of that message reaches a handler.

use outbox_core::{error::StoreError, wire::ANNOUNCEMENT};
use sea_orm::DbErr;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, Query, sql},
        error::failed,
        rows::{SqlRow, read_all},
    },
};

const LOOK_UP: &str = "look for the dead letter of a message";

/// Returns whether the message has a letter that was announced, also a discarded one. The asker of such a request knows of
/// its failure.
pub(super) async fn is_announced(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    consumer: &str,
    fingerprint: Uuid,
) -> Result<bool, StoreError> {
    let consumer = store.service.qualify(consumer);
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters of the consumer.
    let select = sql!(
        "SELECT headers FROM {store.tables().dead_letter} \
         WHERE consumer = ${consumer} AND fingerprint BETWEEN ${fingerprint} AND ${fingerprint} ORDER BY fingerprint"
    );
    let headers = read_beside(store, tx, select, |row| row.get::<String>("headers")).await?;
    let mark = format!("{ANNOUNCEMENT}: ");
    Ok(headers.iter().any(|headers| headers.contains(&mark)))
}

/// Reads letters without changing what a handler sees. `tx` is the handler's transaction, if it has begun.
pub(crate) async fn read_beside<T>(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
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
            .map_err(|error| failed(LOOK_UP, &error))?,
        None => store.query(LOOK_UP, query).await?,
    };
    read_all(&rows, read).map_err(|error| failed(LOOK_UP, &error))
}
