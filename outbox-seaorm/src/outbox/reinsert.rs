//! Moving rows of other tables back to the outbox.

use std::collections::HashSet;

use outbox_core::{error::StoreError, store::Lease};
use sea_orm::Value;

use super::{claim::claim, low_watermark::last_number};
use crate::{
    SeaOrm,
    db::{
        dialect::{binds, padded},
        system_transaction::SystemTransaction,
        tables::Table,
    },
};

/// Where rows come from.
pub(super) struct Origin<'a> {
    pub(super) table: &'a Table,
    /// The columns of the outbox that they fill, without the number, and what they are filled with.
    pub(super) columns: String,
    pub(super) values: String,
    /// The order of rows that get new numbers.
    pub(super) order: &'static str,
    /// The rows that are scheduled events. They move only if they can be [claimed](claim).
    pub(super) scheduled: Vec<i64>,
}

/// Moves rows, given by their ids and old numbers, all or none. They get their old numbers, or new ones if they have none
/// or if the old ones were handed out again.
pub(super) async fn reinsert(
    store: &SeaOrm,
    operation: &'static str,
    lease: &Lease,
    origin: &Origin<'_>,
    rows: &[(i64, Option<i64>)],
) -> Result<(), StoreError> {
    let table = store.outbox(&lease.target, operation)?;
    let Origin {
        table: from,
        columns,
        values,
        order,
        scheduled,
    } = origin;
    let index = store.dialect().by_primary_key();
    // After a table was emptied together with its sequence, writers would get the old numbers, too.
    let last = last_number(store, table, operation).await?;
    let mut tx = SystemTransaction::fenced(store, operation, lease).await?;
    let claimed = claim(&tx, &lease.target, scheduled).await?;
    let mut rows = rows.to_vec();
    rows.retain(|row| claimed.contains(&row.0) || !scheduled.contains(&row.0));
    for chunk in rows.chunks(512) {
        let mut taken = taken(store, &tx, table, chunk).await?;
        let mut keeps = |row: &&(i64, Option<i64>)| {
            let mut free = |seq| last.is_none_or(|last| seq <= last) && taken.insert(seq);
            row.1.is_some_and(&mut free)
        };
        let (numbered, others): (Vec<_>, Vec<_>) = chunk.iter().partition(&mut keeps);
        let ids = |rows: &[&(i64, Option<i64>)]| -> (String, Vec<Value>) {
            let ids: Vec<Value> = padded(rows).map(|row| row.0.into()).collect();
            (binds(ids.len()), ids)
        };
        let mut copied = 0;
        if !numbered.is_empty() {
            let (list, ids) = ids(&numbered);
            let sql = format!(
                "INSERT INTO {table} (seq, {columns}) {} SELECT seq, {values} FROM {from}{index} WHERE id IN ({list}) ORDER BY seq",
                store.dialect().explicit_seq_clause(),
            );
            copied += tx.execute(store.sql(&sql, ids)).await?;
        }
        if !others.is_empty() {
            let (list, ids) = ids(&others);
            let sql = format!(
                "INSERT INTO {table} ({columns}) SELECT {values} FROM {from}{index} WHERE id IN ({list}) ORDER BY {order}"
            );
            copied += tx.execute(store.sql(&sql, ids)).await?;
        }
        let (list, ids) = ids(&chunk.iter().collect::<Vec<_>>());
        let sql = store.dialect().delete_by_ids(from, &list, "target <> ''");
        let deleted = tx.execute(store.sql(&sql, ids)).await?;
        tx = tx.all_moved(chunk.len() as u64, copied, deleted).await?;
    }
    tx.commit().await
}

/// The old numbers that other rows have meanwhile.
async fn taken(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    table: &Table,
    rows: &[(i64, Option<i64>)],
) -> Result<HashSet<i64>, StoreError> {
    let numbers: Vec<Value> = rows
        .iter()
        .filter_map(|row| row.1)
        .map(Value::from)
        .collect();
    if numbers.is_empty() {
        return Ok(HashSet::new());
    }
    let sql = format!(
        "SELECT seq FROM {table} WHERE seq IN ({})",
        binds(padded(&numbers).count())
    );
    let statement = store.sql(&sql, padded(&numbers).cloned().collect());
    let found = tx.fetch(statement, |row| row.get::<i64>("seq")).await?;
    Ok(found.into_iter().collect())
}
