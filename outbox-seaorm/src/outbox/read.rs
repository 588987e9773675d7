//! Reading rows, and deleting those that the broker acknowledged.

use outbox_core::{
    error::StoreError,
    store::{OutboxRow, ReadQuery, Settled},
};

use super::rows;
use crate::{SeaOrm, db::rows::Row};

const READ: &str = "read the outbox";
const SETTLE: &str = "delete published rows";

/// A single statement has one snapshot, with any isolation level.
pub(crate) async fn select(
    store: &SeaOrm,
    target: &str,
    query: &ReadQuery,
) -> Result<Vec<OutboxRow>, StoreError> {
    if query.limit == 0 {
        return Ok(Vec::new());
    }
    let statement = store
        .dialect()
        .read_outbox(store.outbox(target, READ)?, query);
    let rows = store.query(READ, statement).await?;
    let mut rows: Vec<_> = rows.iter().map(Row).map(rows::outbox).collect();
    // They mostly are; where the database would have to sort them, payloads would go through the sort.
    rows.sort_by_key(|row| row.seq);
    Ok(rows)
}

pub(super) async fn settle(
    store: &SeaOrm,
    target: &str,
    settled: &[Settled],
) -> Result<u64, StoreError> {
    let table = store.outbox(target, SETTLE)?;
    let rows: Vec<_> = settled.iter().map(|row| (row.seq, row.id)).collect();
    let mut deleted = 0;
    for chunk in rows.chunks(store.dialect().max_rows_per_move()) {
        deleted += store
            .execute(SETTLE, store.dialect().delete_outbox_rows(table, chunk))
            .await?
            .rows_affected();
    }
    Ok(deleted)
}
