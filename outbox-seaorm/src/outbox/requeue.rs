//! Finds the held rows that may return to the outbox, and moves them there.

use outbox_core::{
    error::StoreError,
    store::{HeldFrom, HeldReason, HeldSummary, Lease, SCHEDULE_PREFIX},
};
use sea_orm::DbErr;

use super::{
    ordering_key,
    reinsert::{Origin, ReturningRow, reinsert},
    rows::reason,
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, Items, MESSAGE, padded, sql},
        rows::SqlRow,
        system_transaction::SystemTransaction,
    },
};

const REQUEUE: &str = "return held rows to the outbox";
/// The reasons of the held events that return to the outbox at their due time.
pub(super) const TIMED: [&str; 2] = ["retrying", "scheduled"];

const DUE: &str = "look for held rows that are due";
const WALK: &str = "look through the held rows";
const LOWEST: &str = "look for earlier rows that are held";

/// Returns the columns that [`summary`] reads.
pub(super) fn columns(store: &SeaOrm) -> Fragment {
    let size = store.dialect().payload_size();
    let now = store.now();
    sql!(
        "id, seq, blocks_key, ordering_key, service, subject, reason, attempts, \
         CAST({size} AS {store.dialect().bigint_type()}) AS size, \
         CASE WHEN due_at <= {now} THEN 1 ELSE 0 END AS due"
    )
}

pub(super) fn summary(row: SqlRow<'_>) -> Result<HeldSummary, DbErr> {
    let blocks_key: bool = row.get("blocks_key")?;
    Ok(HeldSummary {
        id: row.get("id")?,
        // If the row has not blocked its key, later events of the key may have passed it. The row then returns with a
        // new `seq`.
        seq: if blocks_key { row.get("seq")? } else { None },
        key: ordering_key::read(row)?,
        service: row.get("service")?,
        subject: row.get("subject")?,
        reason: reason(row)?,
        attempts: row.get("attempts")?,
        size: row.get::<u32>("size")? as usize,
        due: row.get("due")?,
    })
}

/// Returns up to `limit` due retrying rows and up to `limit` due scheduled rows, without those of the subjects in `except`.
pub(super) async fn due(
    store: &SeaOrm,
    target: &str,
    except: &[String],
    limit: u32,
) -> Result<Vec<HeldSummary>, StoreError> {
    let columns = columns(store);
    let held = &store.tables().held;
    let others = if except.is_empty() {
        Fragment::default()
    } else {
        sql!("AND subject NOT IN ({Fragment::list(padded(except))})")
    };
    let select = |reason: &'static str| {
        sql!(
            "SELECT {columns} FROM {held} WHERE target = ${target} AND reason = '{reason}' \
             AND due_at <= {store.statement_time()} \
             {others} ORDER BY due_at LIMIT ${limit}"
        )
    };
    let parts = TIMED.map(|reason| sql!("SELECT * FROM ({select(reason)}) AS {reason}"));
    let statement = store.statement(Fragment::join(parts, " UNION ALL "));
    let mut rows = store.fetch(DUE, statement, summary).await?;
    let lock = store.dialect().skip_locked();
    if lock.is_empty() || !rows.iter().any(is_scheduled) {
        return Ok(rows);
    }
    // The scheduled rows are read again, without the locked ones. A row is locked while a transaction of the
    // application is cancelling it, and cannot be moved. Such rows could otherwise use up `limit` in each call, and
    // hide the rows that are due later.
    let tx = SystemTransaction::begin_volatile(store, DUE).await?;
    let scheduled = select("scheduled");
    let unlocked = store.statement(sql!("{scheduled}{lock}"));
    rows.retain(|row| !is_scheduled(row));
    rows.extend(tx.fetch(unlocked, summary).await?);
    tx.rollback().await;
    Ok(rows)
}

fn is_scheduled(row: &HeldSummary) -> bool {
    row.reason == HeldReason::Scheduled
}

/// Returns the held table with the alias `h`, for a query that must use the index on ordering keys.
pub(super) fn held_by_key(store: &SeaOrm) -> Fragment {
    let held = &store.tables().held;
    let by_key = store.dialect().by_index(held, "key");
    sql!("{held} AS h{by_key}")
}

/// Returns the next `limit` held rows that make later events wait (`blocks_key`), in the order of ordering key and
/// `seq`, beginning at `from`.
pub(super) async fn blocking_from(
    store: &SeaOrm,
    target: &str,
    from: &HeldFrom,
    limit: u32,
) -> Result<Vec<HeldSummary>, StoreError> {
    let (start, order) = match from {
        HeldFrom::Number(seq) => (sql!("ordering_key IS NULL AND seq >= ${seq}"), "seq"),
        HeldFrom::Key(key) => {
            let key = store.dialect().ordering_key(&ordering_key::parameter(key));
            (sql!("ordering_key >= {key}"), "ordering_key, seq")
        }
    };
    let sql = sql!(
        "SELECT {columns(store)} FROM {held_by_key(store)} WHERE target = ${target} AND blocks_key = 1 AND {start} \
         ORDER BY {order} LIMIT ${limit}"
    );
    store.fetch(WALK, store.statement(sql), summary).await
}

/// Returns, for each of `keys` that is blocked, the lowest `seq` of the held rows that block the key.
///
/// The query does one index lookup per key, however many rows of the key are held.
pub(super) async fn lowest_blocking(
    store: &SeaOrm,
    target: &str,
    keys: &[&str],
) -> Result<Vec<(String, i64)>, StoreError> {
    let keys = Items::Texts(keys.iter().map(|key| (*key).to_owned()).collect());
    let keys = store
        .dialect()
        .parameter_rows("wanted", &[("key_text", keys)]);
    let wanted_key = store.dialect().ordering_key(&sql!("wanted.key_text"));
    let sql = sql!(
        "SELECT wanted.key_text AS ordering_key, (SELECT h.seq FROM {held_by_key(store)} \
         WHERE h.target = ${target} AND h.blocks_key = 1 AND h.ordering_key = {wanted_key} \
         ORDER BY h.seq LIMIT 1) AS seq FROM {keys}{store.plan_hint()}"
    );
    let statement = store.statement(sql);
    let lowest = store.fetch(LOWEST, statement, |row| {
        Ok(row
            .get::<Option<String>>("ordering_key")?
            .zip(row.get("seq")?))
    });
    Ok(lowest.await?.into_iter().flatten().collect())
}

/// Moves held rows back to the outbox. A scheduled row stays if a transaction is cancelling it.
pub(super) async fn requeue(
    store: &SeaOrm,
    lease: &Lease,
    rows: &[HeldSummary],
) -> Result<(), StoreError> {
    let scheduled = rows.iter().filter(|row| is_scheduled(row));
    let prefix = SCHEDULE_PREFIX.len();
    let origin = Origin {
        table: &store.tables().held,
        columns: sql!("{MESSAGE}, occurred_at, attempts, first_error, service"),
        // A scheduled event gets its due time as `occurred_at`, so that its delay does not count as the relay's lag. A
        // recurring event keeps the time of its period, even if an operator has rescheduled it.
        values: sql!(
            "{MESSAGE}, CASE WHEN reason <> 'scheduled' OR SUBSTR(timer_name, 1, {prefix}) = '{SCHEDULE_PREFIX}' \
             THEN occurred_at ELSE due_at END, \
             attempts, first_error, service"
        ),
        order: "due_at, id",
        scheduled: scheduled.map(|row| row.id).collect(),
    };
    let rows: Vec<_> = rows
        .iter()
        .map(|row| ReturningRow {
            id: row.id,
            old_seq: row.seq,
        })
        .collect();
    reinsert(store, REQUEUE, lease, &origin, &rows).await
}
