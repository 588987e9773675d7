//! Checks whether a table has more rows than a search reads.

use outbox_core::error::StoreError;

use crate::{
    SeaOrm,
    db::dialect::{SqlPiece, sql},
};

/// Returns whether `rows` has more than `limit` rows. `rows` is the part of a query after `FROM`.
pub(super) async fn has_more_rows(
    store: &SeaOrm,
    rows: impl SqlPiece,
    limit: usize,
) -> Result<bool, StoreError> {
    let sql = sql!("SELECT 1 FROM {rows} LIMIT 1 OFFSET {limit}");
    let beyond = store.query("check the extent of a search", store.statement(sql));
    Ok(!beyond.await?.is_empty())
}
