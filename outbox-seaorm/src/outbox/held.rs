//! Reads rows of the held table, mostly for operators.

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    store::{Backlog, HeldFilter, HeldReason, HeldRow},
};

use super::{requeue::TIMED, rows};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, literal, message_of, padded, sql},
        id_pages::MAX_IDS,
        index_scan::unindexed,
    },
};

const LIST: &str = "read held rows";
const NEXT_DUE: &str = "read when the next held row is due";

/// Returns the columns that [`rows::held`] reads. The held table must have the alias `h`.
pub(crate) fn columns(store: &SeaOrm) -> Fragment {
    let message = message_of("h");
    let [occurred_at, due_at, held_at, changed_at] =
        ["h.occurred_at", "h.due_at", "h.held_at", "h.changed_at"]
            .map(|time| store.micros_or_zero(time));
    sql!(
        "h.seq, {message}, {occurred_at} AS occurred_micros, h.id, h.target, h.timer_name, h.reason, h.blocks_key, \
         h.attempts, {due_at} - {store.now_micros()} AS due_in, h.first_error, h.last_error, {held_at} AS held_micros, \
         {changed_at} AS changed_micros"
    )
}

/// Returns the service's held rows that match `filter`.
///
/// The ids are chosen first, so that only the payloads within `max_bytes` are read. With a join, the planner could read
/// the whole table.
pub(crate) async fn held(store: &SeaOrm, filter: &HeldFilter) -> Result<Vec<HeldRow>, StoreError> {
    loop {
        let ids = matching_ids(store, filter).await?;
        let mut found = Vec::new();
        for page in ids.chunks(MAX_IDS) {
            let select = sql!(
                "SELECT {columns(store)} FROM {store.tables().held} AS h \
                 WHERE id IN ({Fragment::list(padded(page))}) AND {unindexed(&has_reason(filter))}"
            );
            let mut rows = store
                .fetch(LIST, store.statement(select), rows::held)
                .await?;
            rows.sort_by_cached_key(|row| page.iter().position(|id| *id == row.id));
            found.extend(rows);
        }
        // All chosen rows can have changed since. The caller would take an empty page for the end.
        if ids.is_empty() || !found.is_empty() {
            return Ok(found);
        }
    }
}

/// Returns the ids of the rows that [`held`] reads, in their order. The first row can exceed `max_bytes`.
async fn matching_ids(store: &SeaOrm, filter: &HeldFilter) -> Result<Vec<i64>, StoreError> {
    let order = if filter.after_id.is_some() {
        "id"
    } else if filter.reasons == [HeldReason::Scheduled] {
        "due_at, id"
    } else {
        "blocks_key DESC, seq, due_at, id"
    };
    let select = sql!(
        "SELECT id, size FROM ({candidates(store, filter)}) AS candidates ORDER BY {order} LIMIT ${filter.limit}"
    );
    let sizes = store.fetch(LIST, store.statement(select), |row| {
        Ok((row.get("id")?, row.get::<u64>("size")?))
    });
    let mut ids = Vec::new();
    let mut bytes = 0;
    for (id, size) in sizes.await? {
        bytes += size;
        if bytes > filter.max_bytes as u64 && !ids.is_empty() {
            break;
        }
        ids.push(id);
    }
    Ok(ids)
}

/// Returns the query for the rows that [`matching_ids`] sorts.
///
/// Each overview asks for dead and retrying rows in an order that no index has. Only [`Backlog::COUNT_LIMIT`] of them are sorted.
fn candidates(store: &SeaOrm, filter: &HeldFilter) -> Fragment {
    let dialect = store.dialect();
    // The id is a literal. With a parameter, PostgreSQL keeps the plan for a small table, which reads the whole primary key.
    let is_later = filter
        .after_id
        .map(|id| sql!(" AND id > {id}"))
        .unwrap_or_default();
    let matching = sql!(
        "SELECT id, blocks_key, seq, due_at, CAST({dialect.payload_size()} AS {dialect.bigint_type()}) AS size \
         FROM {store.tables().held} WHERE {has_reason(filter)}{is_later}"
    );
    let rows = match filter.after_id {
        Some(_) => filter.limit.into(),
        None => Backlog::COUNT_LIMIT.max(filter.limit.into()),
    };
    let limit = dialect.scan_limit(&sql!("${rows}"));
    match (
        filter.reasons.as_slice(),
        store.service.name().map(literal::name),
    ) {
        ([HeldReason::Dead], Some(service)) => {
            // With `=`, PostgreSQL could read the primary key in place of the index of dead rows.
            let owners = [
                sql!("service BETWEEN {service} AND {service}"),
                sql!("service IS NULL"),
            ];
            let mut parts = Vec::new();
            for (target, _) in store.tables().outboxes() {
                parts.extend(owners.iter().map(|is_owned| {
                    sql!(
                        "SELECT * FROM (\
                           {matching} AND target = ${target} AND {is_owned} ORDER BY service, reason, id {limit}\
                         ) AS oldest"
                    )
                }));
            }
            Fragment::join(parts, " UNION ALL ")
        }
        ([HeldReason::Retrying], _) if filter.after_id.is_none() => {
            sql!("{matching} AND {own(store)} ORDER BY target, due_at {limit}")
        }
        _ => sql!("{matching} AND {own(store)}"),
    }
}

/// The reasons are literals, so that each one gets a plan, and can use its partial index.
fn has_reason(filter: &HeldFilter) -> Fragment {
    if filter.reasons.is_empty() {
        return sql!("1 = 1");
    }
    let each = filter
        .reasons
        .iter()
        .map(|reason| sql!("reason = '{reason}'"));
    let any = Fragment::join(each, " OR ");
    sql!("({any})")
}

/// Returns the service's held row `id`, unless it was discarded or superseded.
pub(crate) async fn row(store: &SeaOrm, id: i64) -> Result<Option<HeldRow>, StoreError> {
    let is_visible = store.service.sees("h.service");
    let sql = sql!(
        "SELECT {columns(store)} FROM {store.tables().held} AS h \
         WHERE h.id = ${id} AND h.reason NOT IN ('discarded', 'superseded') AND {is_visible}"
    );
    let statement = store.statement(sql);
    store.fetch_one(LIST, statement, rows::held).await
}

/// Returns the due times of those of the service's events `ids` that are scheduled.
#[cfg(feature = "sagas")]
pub(crate) async fn due_times(
    store: &SeaOrm,
    ids: &[uuid::Uuid],
) -> Result<std::collections::HashMap<uuid::Uuid, std::time::SystemTime>, StoreError> {
    let due_at = store.micros("due_at");
    let is_own = store.service.owns("service");
    let mut times = Vec::new();
    for page in ids.chunks(MAX_IDS) {
        let select = sql!(
            "SELECT message_id, {due_at} AS due FROM {store.tables().held} \
             WHERE message_id IN ({Fragment::list(padded(page))}) AND reason = 'scheduled' AND {is_own}"
        );
        let rows = store.fetch(LIST, store.statement(select), |row| {
            Ok((row.get("message_id")?, row.get("due")?))
        });
        times.extend(rows.await?);
    }
    Ok(times.into_iter().collect())
}

/// Returns the ids of up to `limit` dead events of the service that block their keys, the oldest first. The query can
/// read all dead events.
pub(crate) async fn dead_blockers(store: &SeaOrm, limit: u32) -> Result<Vec<i64>, StoreError> {
    let select = sql!(
        "SELECT id FROM {store.tables().held} WHERE {own(store)} AND reason = 'dead' AND blocks_key = 1 \
         AND ordering_key IS NOT NULL ORDER BY seq, id LIMIT ${limit}"
    );
    store
        .fetch(LIST, store.statement(select), |row| row.get("id"))
        .await
}

/// Returns the time until the next retrying or scheduled event of `target` is due. `None` if there is no such event.
pub(super) async fn next_due(store: &SeaOrm, target: &str) -> Result<Option<Duration>, StoreError> {
    let held = &store.tables().held;
    let next = |reason: &'static str| {
        sql!(
            "SELECT MIN(due_at) AS due_at FROM {held} WHERE target = ${target} AND reason = '{reason}'"
        )
    };
    let due_at = store.micros_or_zero("due_at");
    let earliest = Fragment::join(TIMED.map(next), " UNION ALL ");
    let sql = sql!(
        "SELECT {due_at} - {store.now_micros()} AS due_in FROM ({earliest}) AS d WHERE due_at IS NOT NULL ORDER BY 1 LIMIT 1"
    );
    let statement = store.statement(sql);
    store
        .fetch_one(NEXT_DUE, statement, |row| row.get("due_in"))
        .await
}

/// Returns the SQL condition for the held rows that this service sees. The condition lists all targets although that
/// excludes nothing: the indexes begin with `target`, and the query could not use them otherwise.
pub(crate) fn own(store: &SeaOrm) -> Fragment {
    let targets = store
        .tables()
        .outboxes()
        .map(|(target, _)| literal::name(target));
    let targets = Fragment::join(targets, ", ");
    let is_visible = store.service.sees("service");
    sql!("target IN ({targets}) AND {is_visible}")
}
