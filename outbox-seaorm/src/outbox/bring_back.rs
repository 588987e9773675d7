//! Finding the held rows that may come back to the outbox, and moving them there.

use outbox_core::{
    error::StoreError,
    store::{HeldFrom, HeldHead, HeldReason, Lease},
};
use sea_orm::{QueryResult, Value};

use super::put_back::{Origin, put_back};
use crate::{
    SeaOrm,
    dialect::{Items, MESSAGE, binds, padded},
    rows::{int, text},
};

const BRING_BACK: &str = "bring held rows back";
/// The reasons of held events that return at their time. Builds before the first release have written the last one.
pub(super) const TIMED: [&str; 3] = ["retrying", "scheduled", "failing"];

const DUE: &str = "look for held rows that are due";
const WALK: &str = "look through the held rows";
const LOWEST: &str = "look for earlier rows that are held";

/// The columns that [`head`] reads.
fn columns(store: &SeaOrm) -> String {
    let (size, now) = (store.dialect().payload_size(), store.now());
    format!(
        "id, seq, ordering_key, subject, reason, attempts, CAST({size} AS {}), \
         CASE WHEN due_at <= {now} THEN 1 ELSE 0 END",
        store.dialect().integer()
    )
}

fn head(row: &QueryResult) -> HeldHead {
    let count = |index| int(row, index).unwrap_or_default();
    HeldHead {
        id: count(0),
        seq: int(row, 1),
        key: text(row, 2),
        subject: text(row, 3).unwrap_or_default(),
        // An unknown reason is a newer build's. Nothing is done to dead rows unasked.
        reason: text(row, 4)
            .and_then(|reason| reason.parse().ok())
            .unwrap_or(HeldReason::Dead),
        attempts: u32::try_from(count(5)).unwrap_or_default(),
        size: usize::try_from(count(6)).unwrap_or_default(),
        due: count(7) != 0,
    }
}

pub(super) async fn due(
    store: &SeaOrm,
    target: &str,
    except: &[String],
    limit: u32,
) -> Result<Vec<HeldHead>, StoreError> {
    let (columns, held) = (columns(store), &store.tables().held);
    let except: Vec<Value> = except
        .iter()
        .map(|subject| subject.as_str().into())
        .collect();
    let others = match binds(padded(&except).count()) {
        list if list.is_empty() => String::new(),
        list => format!("AND subject NOT IN ({list})"),
    };
    let mut values = Vec::new();
    let parts = TIMED.map(|reason| {
        values.push(target.into());
        values.extend(padded(&except).cloned());
        values.push(i64::from(limit).into());
        format!(
            "SELECT * FROM (SELECT {columns} FROM {held} WHERE target = ? AND reason = '{reason}' AND due_at <= {} \
             {others} ORDER BY due_at LIMIT ?) AS {reason}",
            store.statement_time()
        )
    });
    let sql = parts.join(" UNION ALL ");
    let rows = store.query(DUE, store.sql(&sql, values)).await?;
    Ok(rows.iter().map(head).collect())
}

pub(super) async fn from(
    store: &SeaOrm,
    target: &str,
    from: &HeldFrom,
    limit: u32,
) -> Result<Vec<HeldHead>, StoreError> {
    let (place, order, value) = match from {
        HeldFrom::Number(seq) => (
            "ordering_key IS NULL AND seq >= ?".to_owned(),
            "seq",
            Value::from(*seq),
        ),
        HeldFrom::Key(key) => (
            format!(
                "ordering_key >= {} AND seq IS NOT NULL",
                store.dialect().key("?")
            ),
            "ordering_key, seq",
            key.as_str().into(),
        ),
    };
    let sql = format!(
        "SELECT {} FROM {} WHERE target = ? AND {place} ORDER BY {order} LIMIT ?",
        columns(store),
        store.tables().held
    );
    let values = vec![target.into(), value, i64::from(limit).into()];
    let rows = store.query(WALK, store.sql(&sql, values)).await?;
    Ok(rows.iter().map(head).collect())
}

/// One step into an index for each key, however many rows of it are held.
pub(super) async fn lowest(
    store: &SeaOrm,
    target: &str,
    keys: &[&str],
) -> Result<Vec<(String, i64)>, StoreError> {
    let keys = Items::Texts(keys.iter().map(|key| (*key).to_owned()).collect());
    let (keys, values) = store.dialect().rows(&[keys]);
    let sql = format!(
        "SELECT r.a, (SELECT h.seq FROM {} AS h WHERE h.target = ? AND h.ordering_key = {} AND h.seq IS NOT NULL \
         ORDER BY h.seq LIMIT 1) FROM {keys}{}",
        store.tables().held,
        store.dialect().key("r.a"),
        store.plan_hint()
    );
    let target = std::iter::once(Value::from(target));
    let statement = store.sql(&sql, target.chain(values).collect());
    let rows = store.query(LOWEST, statement).await?;
    let lowest = |row: &QueryResult| text(row, 0).zip(int(row, 1));
    Ok(rows.iter().filter_map(lowest).collect())
}

pub(super) async fn bring_back(
    store: &SeaOrm,
    lease: &Lease,
    rows: &[HeldHead],
) -> Result<(), StoreError> {
    let origin = Origin {
        table: &store.tables().held,
        columns: format!("{MESSAGE}, occurred_at, attempts, first_error"),
        // A scheduled row counts as written when it was due: before that it was not late.
        values: format!(
            "{MESSAGE}, CASE WHEN reason = 'scheduled' THEN due_at ELSE occurred_at END, attempts, first_error"
        ),
        order: "due_at, id",
    };
    let rows: Vec<_> = rows.iter().map(|row| (row.id, row.seq)).collect();
    put_back(store, BRING_BACK, lease, &origin, &rows).await
}
