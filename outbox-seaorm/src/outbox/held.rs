//! Reads rows of the held table, mostly for operators.

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    store::{HeldFilter, HeldReason, HeldRow},
};
use sea_orm::Value;

use super::{
    requeue::{TIMED, held_by_key},
    rows,
};
use crate::{
    SeaOrm,
    db::dialect::{MESSAGE, binds},
};

const LIST: &str = "read held rows";
const NEXT_DUE: &str = "read when the next held row is due";

/// Returns the columns that [`rows::held`] reads. The held table must have the alias `h`.
pub(crate) fn columns(store: &SeaOrm) -> String {
    let dialect = store.dialect();
    format!(
        "h.seq, h.{}, {} AS occurred_micros, h.id, h.target, h.timer_name, h.reason, h.blocks_key, h.attempts, {} - \
         {} AS due_in, h.first_error, \
         h.last_error, {} AS held_micros, {} AS changed_micros",
        MESSAGE.replace(", ", ", h."),
        dialect.micros("h.occurred_at"),
        dialect.micros("h.due_at"),
        dialect.micros(&store.now()),
        dialect.micros("h.held_at"),
        dialect.micros("h.changed_at"),
    )
}

/// Returns the service's held rows that match `filter`.
///
/// The query applies `max_bytes` to a running sum of sizes, and reads the payloads of only the rows that fit.
pub(crate) async fn held(store: &SeaOrm, filter: &HeldFilter) -> Result<Vec<HeldRow>, StoreError> {
    if filter.limit == 0 {
        return Ok(Vec::new());
    }
    let table = &store.tables().held;
    let order = if filter.after_id.is_some() {
        "id"
    } else if filter.reasons == [HeldReason::Scheduled] {
        "due_at, id"
    } else {
        "blocks_key DESC, seq, due_at, id"
    };
    let mut condition = own(store);
    let mut values: Vec<Value> = Vec::new();
    if !filter.reasons.is_empty() {
        condition.push_str(&format!(" AND reason IN ({})", binds(filter.reasons.len())));
        values.extend(filter.reasons.iter().map(|reason| reason.as_str().into()));
    }
    if let Some(id) = filter.after_id {
        condition.push_str(" AND id > ?");
        values.push(id.into());
    }
    let sql = format!(
        "SELECT {columns} FROM (\
           SELECT id, position, SUM(size) OVER (ORDER BY position ROWS UNBOUNDED PRECEDING) AS total FROM (\
             SELECT id, {size} AS size, ROW_NUMBER() OVER (ORDER BY {order}) AS position \
             FROM {table} WHERE {condition} ORDER BY {order} LIMIT ?\
           ) AS s\
         ) AS r JOIN {table} AS h ON h.id = r.id \
         WHERE r.total <= ? OR r.position = 1 ORDER BY r.position",
        columns = columns(store),
        size = store.dialect().payload_size(),
    );
    values.push(i64::from(filter.limit).into());
    values.push(i64::try_from(filter.max_bytes).unwrap_or(i64::MAX).into());
    store.fetch(LIST, store.sql(&sql, values), rows::held).await
}

/// Returns the service's held row `id`, unless it was discarded or superseded.
pub(crate) async fn row(store: &SeaOrm, id: i64) -> Result<Option<HeldRow>, StoreError> {
    let sql = format!(
        "SELECT {} FROM {} AS h WHERE h.id = ? AND h.reason NOT IN ('discarded', 'superseded') AND {}",
        columns(store),
        store.tables().held,
        store.service.sees("h.service")
    );
    let statement = store.sql(&sql, vec![id.into()]);
    store.fetch_one(LIST, statement, rows::held).await
}

/// The held row for which the later events of an ordering key wait.
#[derive(Clone, Copy)]
pub(crate) struct BlockingRow {
    pub(crate) id: i64,
    pub(crate) reason: HeldReason,
}

/// Returns the first held row that blocks the ordering key `key`.
pub(crate) async fn first(
    store: &SeaOrm,
    target: &str,
    key: &str,
) -> Result<Option<BlockingRow>, StoreError> {
    let sql = format!(
        "SELECT id, reason FROM {} WHERE target = ? AND blocks_key = 1 AND ordering_key = {} ORDER BY seq LIMIT 1",
        held_by_key(store),
        store.dialect().ordering_key("?")
    );
    let statement = store.sql(&sql, vec![target.into(), key.into()]);
    store
        .fetch_one(LIST, statement, |row| {
            Ok(BlockingRow {
                id: row.get("id")?,
                reason: rows::reason(row)?,
            })
        })
        .await
}

/// Returns the time until the next retrying or scheduled event of `target` is due. `None` if there is no such event.
pub(super) async fn next_due(store: &SeaOrm, target: &str) -> Result<Option<Duration>, StoreError> {
    let held = &store.tables().held;
    let next = |reason: &str| {
        format!("SELECT MIN(due_at) AS due_at FROM {held} WHERE target = ? AND reason = '{reason}'")
    };
    let micros = |time| store.dialect().micros(time);
    let sql = format!(
        "SELECT {} - {} AS due_in FROM ({}) AS d WHERE due_at IS NOT NULL ORDER BY 1 LIMIT 1",
        micros("due_at"),
        micros(&store.now()),
        TIMED.map(next).join(" UNION ALL "),
    );
    let statement = store.sql(&sql, TIMED.map(|_| target.into()).into());
    store
        .fetch_one(NEXT_DUE, statement, |row| row.get("due_in"))
        .await
}

/// Returns the SQL condition for the held rows that this service sees. The condition lists all targets although that
/// excludes nothing: the indexes begin with `target`, and the query could not use them otherwise.
pub(crate) fn own(store: &SeaOrm) -> String {
    let targets: Vec<_> = store
        .tables()
        .outboxes()
        .map(|(target, _)| target)
        .collect();
    format!(
        "target IN ('{}') AND {}",
        targets.join("', '"),
        store.service.sees("service")
    )
}
