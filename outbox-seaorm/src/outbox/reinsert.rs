//! Moves events back to the outbox, from `outbox_held` or from `outbox_confirmed`. An event gets its old `seq` if
//! possible, and so keeps its position in the order.

use std::collections::HashSet;

use outbox_core::{error::StoreError, store::Lease};

use super::{low_watermark::last_number, timer_claims::claim};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
        system_transaction::SystemTransaction,
        tables::Table,
    },
};

/// The table from which rows return, and the way to copy them.
pub(super) struct Origin<'a> {
    pub(super) table: &'a Table,
    /// The columns of the outbox to fill, without `seq`.
    pub(super) columns: Fragment,
    /// The expressions for `columns`, over a row of `table`.
    pub(super) values: Fragment,
    /// The `ORDER BY` for the rows that get a new `seq`.
    pub(super) order: &'static str,
    /// The ids of the rows that are scheduled events. Such a row moves only if it can be [claimed](claim).
    pub(super) scheduled: Vec<i64>,
}

/// A row that returns to the outbox.
#[derive(Clone, Copy)]
pub(super) struct ReturningRow {
    /// The row's id in the origin's table.
    pub(super) id: i64,
    /// The `seq` that the event had in the outbox. `None` if the event is to get a new one.
    pub(super) old_seq: Option<i64>,
}

/// Moves `rows` to the outbox in one transaction, which fails if the relay has lost `lease`. A row gets a new `seq` if
/// it has no old one, or if the old one is in use.
pub(super) async fn reinsert(
    store: &SeaOrm,
    operation: &'static str,
    lease: &Lease,
    origin: &Origin<'_>,
    rows: &[ReturningRow],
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
    // After a reset of the sequence, an old `seq` can be above the last one generated. The sequence would generate that
    // `seq` again for a new event, so such a row must not get its old `seq` back.
    let last_generated = last_number(store, table, operation).await?;
    let mut tx = SystemTransaction::fenced(store, operation, lease).await?;
    let claimed = claim(&tx, &lease.target, scheduled).await?;
    let mut rows = rows.to_vec();
    rows.retain(|row| claimed.contains(&row.id) || !scheduled.contains(&row.id));
    for chunk in rows.chunks(MAX_IDS) {
        let mut in_use = seqs_in_use(store, &tx, table, chunk).await?;
        // Two rows of the chunk can have the same old `seq`. The first one reserves it.
        let mut reserve = |seq| last_generated.is_none_or(|last| seq <= last) && in_use.insert(seq);
        let (with_old_seq, with_new_seq): (Vec<ReturningRow>, Vec<ReturningRow>) = chunk
            .iter()
            .partition(|row| row.old_seq.is_some_and(&mut reserve));
        let mut copied = 0;
        if !with_old_seq.is_empty() {
            let ids = id_parameters(&with_old_seq);
            let sql = sql!(
                "INSERT INTO {table} (seq, {columns}) {store.dialect().explicit_seq_clause()} SELECT seq, {values} \
                 FROM {from}{index} \
                 WHERE id IN ({ids}) ORDER BY seq"
            );
            copied += tx.execute(store.statement(sql)).await?;
        }
        if !with_new_seq.is_empty() {
            let ids = id_parameters(&with_new_seq);
            let sql = sql!(
                "INSERT INTO {table} ({columns}) SELECT {values} FROM {from}{index} WHERE id IN ({ids}) ORDER BY {order}"
            );
            copied += tx.execute(store.statement(sql)).await?;
        }
        let ids = id_parameters(chunk);
        let sql = store
            .dialect()
            .delete_by_ids(from, &ids, &sql!("target <> ''"));
        let deleted = tx.execute(store.statement(sql)).await?;
        tx = tx.all_moved(chunk.len() as u64, copied, deleted).await?;
    }
    tx.commit().await
}

/// Returns the ids of `rows`, as the parameters of an `IN` list.
fn id_parameters(rows: &[ReturningRow]) -> Fragment {
    Fragment::list(padded(rows).map(|row| row.id))
}

/// Returns the old `seq`s of `rows` that other rows of the outbox `table` have by now.
async fn seqs_in_use(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    table: &Table,
    rows: &[ReturningRow],
) -> Result<HashSet<i64>, StoreError> {
    let numbers: Vec<i64> = rows.iter().filter_map(|row| row.old_seq).collect();
    if numbers.is_empty() {
        return Ok(HashSet::new());
    }
    let sql = sql!("SELECT seq FROM {table} WHERE seq IN ({Fragment::list(padded(&numbers))})");
    let statement = store.statement(sql);
    let found = tx.fetch(statement, |row| row.get::<i64>("seq")).await?;
    Ok(found.into_iter().collect())
}
