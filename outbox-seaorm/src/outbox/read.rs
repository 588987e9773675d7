//! Reads the outbox for the relay, and deletes the rows that the broker has confirmed.

use outbox_core::{
    error::StoreError,
    store::{ConfirmedRow, OutboxRow, ReadQuery},
};

use super::rows;
use crate::{
    SeaOrm,
    db::{dialect::OutboxKey, rows::SqlRow},
};

const READ: &str = "read the outbox";
const SETTLE: &str = "delete published rows";

/// Returns the next rows of the outbox, ordered by `seq`.
///
/// The read needs no transaction, because a single statement sees one snapshot at any isolation level.
pub(crate) async fn select(
    store: &SeaOrm,
    target: &str,
    query: &ReadQuery,
) -> Result<Vec<OutboxRow>, StoreError> {
    if query.limit == 0 {
        return Ok(Vec::new());
    }
    let table = store.outbox(target, READ)?;
    let found = store
        .query(READ, store.dialect().read_outbox(table, query))
        .await?;
    let mut rows: Vec<_> = found.iter().map(SqlRow).map(rows::outbox).collect();
    // The rows are sorted here. The queries of MySQL and SQLite have no final `ORDER BY`, because the database would
    // copy all payloads to sort the rows.
    rows.sort_by_key(|row| row.seq);
    Ok(rows)
}

/// Deletes confirmed rows from the outbox. Returns how many of the rows were still there.
pub(super) async fn delete_confirmed(
    store: &SeaOrm,
    target: &str,
    confirmed: &[ConfirmedRow],
) -> Result<u64, StoreError> {
    let table = store.outbox(target, SETTLE)?;
    let rows: Vec<_> = confirmed
        .iter()
        .map(|row| OutboxKey {
            seq: row.seq,
            message_id: row.id,
        })
        .collect();
    let mut deleted = 0;
    for chunk in rows.chunks(store.dialect().max_rows_per_move()) {
        deleted += store
            .execute(SETTLE, store.dialect().delete_outbox_rows(table, chunk))
            .await?
            .rows_affected();
    }
    Ok(deleted)
}
