//! Finds the held rows that may return to the outbox, and moves them there.

use outbox_core::{
    error::StoreError,
    store::{HeldFrom, HeldReason, HeldSummary, Lease, SCHEDULE_PREFIX},
};
use sea_orm::{DbErr, Value};

use super::{
    ordering_key,
    reinsert::{Origin, ReturningRow, reinsert},
    rows::reason,
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, Items, MESSAGE, binds, padded},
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
pub(super) fn columns(store: &SeaOrm) -> String {
    let size = store.dialect().payload_size();
    let now = store.now();
    format!(
        "id, seq, blocks_key, ordering_key, service, subject, reason, attempts, CAST({size} AS {}) AS size, \
         CASE WHEN due_at <= {now} THEN 1 ELSE 0 END AS due",
        store.dialect().bigint_type()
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
    let except: Vec<Value> = except
        .iter()
        .map(|subject| subject.as_str().into())
        .collect();
    let others = if except.is_empty() {
        String::new()
    } else {
        format!("AND subject NOT IN ({})", binds(padded(&except).count()))
    };
    let select = |reason: &str| {
        format!(
            "SELECT {columns} FROM {held} WHERE target = ? AND reason = '{reason}' AND due_at <= {} \
             {others} ORDER BY due_at LIMIT ?",
            store.statement_time()
        )
    };
    let mut values: Vec<Value> = vec![target.into()];
    values.extend(padded(&except).cloned());
    values.push(i64::from(limit).into());
    let parts = TIMED.map(|reason| format!("SELECT * FROM ({}) AS {reason}", select(reason)));
    let both = TIMED.iter().flat_map(|_| values.clone()).collect();
    let statement = store.sql(&parts.join(" UNION ALL "), both);
    let mut rows = store.fetch(DUE, statement, summary).await?;
    let lock = store.dialect().skip_locked();
    if lock.is_empty() || !rows.iter().any(is_scheduled) {
        return Ok(rows);
    }
    // The scheduled rows are read again, without the locked ones. A row is locked while a transaction of the
    // application is cancelling it, and cannot be moved. Such rows could otherwise use up `limit` in each call, and
    // hide the rows that are due later.
    let tx = SystemTransaction::begin_volatile(store, DUE).await?;
    let unlocked = store.sql(&(select("scheduled") + lock), values);
    rows.retain(|row| !is_scheduled(row));
    rows.extend(tx.fetch(unlocked, summary).await?);
    tx.rollback().await;
    Ok(rows)
}

fn is_scheduled(row: &HeldSummary) -> bool {
    row.reason == HeldReason::Scheduled
}

/// Returns the held table with the alias `h`, for a query that must use the index on ordering keys.
pub(super) fn held_by_key(store: &SeaOrm) -> String {
    let held = &store.tables().held;
    format!("{held} AS h{}", store.dialect().by_index(held, "key"))
}

/// Returns the next `limit` held rows that make later events wait (`blocks_key`), in the order of ordering key and
/// `seq`, beginning at `from`.
pub(super) async fn blocking_from(
    store: &SeaOrm,
    target: &str,
    from: &HeldFrom,
    limit: u32,
) -> Result<Vec<HeldSummary>, StoreError> {
    let (start, order, value) = match from {
        HeldFrom::Number(seq) => (
            "ordering_key IS NULL AND seq >= ?".to_owned(),
            "seq",
            Value::from(*seq),
        ),
        HeldFrom::Key(key) => (
            format!("ordering_key >= {}", store.dialect().ordering_key("?")),
            "ordering_key, seq",
            ordering_key::parameter(key),
        ),
    };
    let sql = format!(
        "SELECT {} FROM {} WHERE target = ? AND blocks_key = 1 AND {start} ORDER BY {order} LIMIT ?",
        columns(store),
        held_by_key(store)
    );
    let values = vec![target.into(), value, i64::from(limit).into()];
    store.fetch(WALK, store.sql(&sql, values), summary).await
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
    let Fragment { sql: keys, values } = store
        .dialect()
        .parameter_rows("wanted", &[("key_text", keys)]);
    let sql = format!(
        "SELECT wanted.key_text AS ordering_key, (SELECT h.seq FROM {} \
         WHERE h.target = ? AND h.blocks_key = 1 AND h.ordering_key = {} \
         ORDER BY h.seq LIMIT 1) AS seq FROM {keys}{}",
        held_by_key(store),
        store.dialect().ordering_key("wanted.key_text"),
        store.plan_hint()
    );
    let target = std::iter::once(Value::from(target));
    let statement = store.sql(&sql, target.chain(values).collect());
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
        columns: format!("{MESSAGE}, occurred_at, attempts, first_error, service"),
        // A scheduled event gets its due time as `occurred_at`, so that its delay does not count as the relay's lag. A
        // recurring event keeps the time of its period, even if an operator has rescheduled it.
        values: format!(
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
