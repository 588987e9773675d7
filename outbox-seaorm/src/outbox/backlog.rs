//! Counts the events that wait in the outbox and in the held table, and reads the leader, all with one query.

use outbox_core::{
    error::StoreError,
    store::{Backlog, HeldReason, Leader},
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{
        clock::{moment, to_duration},
        dialect::{Fragment, literal, sql},
        tables::Table,
    },
};

const BACKLOG: &str = "count what waits";

/// A row of the backlog's query. `name` is `outbox`, `relay`, or the reason of held events.
struct BacklogRow {
    name: String,
    /// The number of events. For `relay`, the events per minute.
    number: u64,
    /// The age of the oldest event, in microseconds. For `relay`, the time at which the leader took the lease.
    age: Option<i64>,
    /// For `relay`, the leader's host.
    holder: String,
}

/// Returns the backlog of `target`. Each count stops at a limit, so a million rows take no longer than ten thousand.
pub(crate) async fn backlog(store: &SeaOrm, target: &str) -> Result<Backlog, StoreError> {
    let table = store.outbox(target, BACKLOG)?;
    let rows = store.fetch(BACKLOG, query(store, table, target), |row| {
        Ok(BacklogRow {
            name: row.get("name")?,
            number: row.get("number")?,
            age: row.get("age")?,
            holder: row.get("holder")?,
        })
    });
    Ok(summarize(rows.await?))
}

fn query(store: &SeaOrm, table: &Table, target: &str) -> Statement {
    let held = &store.tables().held;
    let lease = &store.tables().lease;
    let dialect = store.dialect();
    let now = store.now();
    let age = |time: &'static str| sql!("{store.now_micros()} - {store.micros_or_zero(time)}");
    let limit = Backlog::COUNT_LIMIT;
    let held_limit = dialect.scan_limit(&sql!("{limit}"));

    let leader =
        sql!("FROM {lease} WHERE name = ${target} AND owner IS NOT NULL AND leased_until > {now}");

    // The database keeps deleted rows while an old snapshot needs them, and a scan would have to pass them. So the
    // query starts at `first_seq`, the lowest `seq` that the leader still expects to have a row. The row with the
    // lowest `seq` counts as the oldest one, which is nearly true and needs no index on the time.
    let waiting =
        sql!("FROM {table} WHERE seq >= COALESCE((SELECT first_seq {leader}), 0) ORDER BY seq");
    let outbox_age = age("occurred_at");
    // The query also selects `attempts`. With only `seq`, MySQL scans the whole primary key if its statistics say that
    // the table is empty.
    let mut parts = vec![sql!(
        "SELECT 'outbox' AS name, (SELECT COUNT(*) FROM (SELECT seq, attempts {waiting} LIMIT {limit}) AS w) AS number, \
         (SELECT {outbox_age} {waiting} LIMIT 1) AS age, '' AS holder"
    )];
    for reason in HeldReason::ALL {
        let since = match reason {
            HeldReason::Scheduled => "due_at",
            _ => "occurred_at",
        };
        // Dead events are counted per service. All other held events wait for the relay, which all services share.
        let selections = match (reason, store.service.name().map(literal::name)) {
            (HeldReason::Dead, Some(service)) => vec![
                // With `=`, PostgreSQL could read the primary key in place of the index of dead rows.
                sql!("AND service BETWEEN {service} AND {service} ORDER BY service, reason, id"),
                sql!("AND service IS NULL ORDER BY service, reason, id"),
            ],
            _ => vec![sql!("ORDER BY due_at")],
        };
        parts.extend(selections.into_iter().map(|selection| {
let oldest_age = age("MIN(since)");
            sql!("SELECT '{reason}', COUNT(*), {oldest_age}, '' FROM (\
                   SELECT {since} AS since FROM {held} WHERE target = ${target} AND reason = '{reason}' {selection} {held_limit}\
                 ) AS w")
        }));
    }
    let taken_at = store.micros_or_zero(sql!("COALESCE(taken_at, {now})"));
    parts.push(sql!(
        "SELECT 'relay', per_minute, {taken_at}, COALESCE(holder, '') {leader}"
    ));
    store.statement(Fragment::join(parts, " UNION ALL "))
}

fn summarize(rows: Vec<BacklogRow>) -> Backlog {
    let mut backlog = Backlog::default();
    let mut oldest = None;
    for row in rows {
        match (row.name.as_str(), row.name.parse::<HeldReason>()) {
            ("outbox", _) => {
                backlog.pending = row.number;
                oldest = oldest.max(row.age);
            }
            ("relay", _) => {
                let taken_at = moment(row.age.unwrap_or_default());
                let per_minute = row.number.try_into().unwrap_or(u32::MAX);
                backlog.relay = Some(Leader::new(row.holder, taken_at, per_minute));
            }
            (_, Ok(reason)) if row.number > 0 => {
                match backlog.held.iter_mut().find(|held| held.0 == reason) {
                    Some((_, sum)) => *sum = (*sum + row.number).min(Backlog::COUNT_LIMIT),
                    None => backlog.held.push((reason, row.number)),
                }
                oldest = oldest.max(row.age.filter(|age| waits_for_relay(reason, *age)));
            }
            _ => {}
        }
    }
    backlog.oldest_age = oldest.map(to_duration);
    backlog
}

/// Returns whether a held event counts for the age of the backlog. The age of a scheduled event is negative until it is
/// due.
const fn waits_for_relay(reason: HeldReason, age: i64) -> bool {
    match reason {
        HeldReason::Scheduled => age >= 0,
        HeldReason::Dead => false,
        _ => true,
    }
}
