//! Finding the held rows that may come back to the outbox, and moving them there.

use outbox_core::{
    error::StoreError,
    store::{HeldFrom, HeldReason, HeldSummary, Lease, SCHEDULE_PREFIX},
};
use sea_orm::{DbErr, Value};

use super::{
    reinsert::{Origin, reinsert},
    rows::reason,
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Items, MESSAGE, binds, padded},
        rows::Row,
        system_transaction::SystemTransaction,
    },
};

const REQUEUE: &str = "return held rows to the outbox";
/// The reasons of held events that return at their time.
pub(super) const TIMED: [&str; 2] = ["retrying", "scheduled"];

const DUE: &str = "look for held rows that are due";
const WALK: &str = "look through the held rows";
const LOWEST: &str = "look for earlier rows that are held";

/// The columns that [`head`] reads.
fn columns(store: &SeaOrm) -> String {
    let (size, now) = (store.dialect().payload_size(), store.now());
    format!(
        "id, seq, blocks_key, ordering_key, subject, reason, attempts, CAST({size} AS {}) AS size, \
         CASE WHEN due_at <= {now} THEN 1 ELSE 0 END AS due",
        store.dialect().bigint_type()
    )
}

fn head(row: Row<'_>) -> Result<HeldSummary, DbErr> {
    Ok(HeldSummary {
        id: row.get("id")?,
        // Later events of its key may have passed the row, so it returns with a new number.
        seq: match row.get("blocks_key")? {
            true => row.get("seq")?,
            false => None,
        },
        key: row.get("ordering_key")?,
        subject: row.get("subject")?,
        reason: reason(row)?,
        attempts: row.get("attempts")?,
        size: row.get::<u32>("size")? as usize,
        due: row.get("due")?,
    })
}

pub(super) async fn due(
    store: &SeaOrm,
    target: &str,
    except: &[String],
    limit: u32,
) -> Result<Vec<HeldSummary>, StoreError> {
    let (columns, held) = (columns(store), &store.tables().held);
    let except: Vec<Value> = except
        .iter()
        .map(|subject| subject.as_str().into())
        .collect();
    let others = match binds(padded(&except).count()) {
        list if list.is_empty() => String::new(),
        list => format!("AND subject NOT IN ({list})"),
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
    let mut heads = store.fetch(DUE, statement, head).await?;
    let lock = store.dialect().skip_locked();
    if lock.is_empty() || !heads.iter().any(is_scheduled) {
        return Ok(heads);
    }
    // Rows that an open transaction cancels would be found again and again, and would hide the later ones.
    let tx = SystemTransaction::begin_volatile(store, DUE).await?;
    let unlocked = store.sql(&(select("scheduled") + lock), values);
    heads.retain(|head| !is_scheduled(head));
    heads.extend(tx.fetch(unlocked, head).await?);
    tx.rollback().await;
    Ok(heads)
}

fn is_scheduled(head: &HeldSummary) -> bool {
    head.reason == HeldReason::Scheduled
}

pub(super) async fn from(
    store: &SeaOrm,
    target: &str,
    from: &HeldFrom,
    limit: u32,
) -> Result<Vec<HeldSummary>, StoreError> {
    let (place, order, value) = match from {
        HeldFrom::Number(seq) => (
            "ordering_key IS NULL AND seq >= ?".to_owned(),
            "seq",
            Value::from(*seq),
        ),
        HeldFrom::Key(key) => (
            format!("ordering_key >= {}", store.dialect().ordering_key("?")),
            "ordering_key, seq",
            key.as_str().into(),
        ),
    };
    let sql = format!(
        "SELECT {} FROM {} WHERE target = ? AND blocks_key = 1 AND {place} ORDER BY {order} LIMIT ?",
        columns(store),
        store.tables().held
    );
    let values = vec![target.into(), value, i64::from(limit).into()];
    store.fetch(WALK, store.sql(&sql, values), head).await
}

/// One step into an index for each key, however many rows of it are held.
pub(super) async fn lowest(
    store: &SeaOrm,
    target: &str,
    keys: &[&str],
) -> Result<Vec<(String, i64)>, StoreError> {
    let keys = Items::Texts(keys.iter().map(|key| (*key).to_owned()).collect());
    let (keys, values) = store.dialect().parameter_rows(&[keys]);
    let sql = format!(
        "SELECT r.a AS ordering_key, (SELECT h.seq FROM {} AS h WHERE h.target = ? AND h.blocks_key = 1 AND h.ordering_key = {} \
         ORDER BY h.seq LIMIT 1) AS seq FROM {keys}{}",
        store.tables().held,
        store.dialect().ordering_key("r.a"),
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
        // A scheduled row counts as written when it was due: before that it was not late. A recurring event keeps the
        // time of its period, even if an operator has rescheduled it.
        values: format!(
            "{MESSAGE}, CASE WHEN reason <> 'scheduled' OR SUBSTR(timer_name, 1, {prefix}) = '{SCHEDULE_PREFIX}' THEN occurred_at ELSE due_at END, \
             attempts, first_error, service"
        ),
        order: "due_at, id",
        scheduled: scheduled.map(|row| row.id).collect(),
    };
    let rows: Vec<_> = rows.iter().map(|row| (row.id, row.seq)).collect();
    reinsert(store, REQUEUE, lease, &origin, &rows).await
}
