//! What operators ask for: how much waits, and what becomes of dead rows.

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    store::{ActiveRelay, Backlog, Handled, HeldReason},
};

use crate::{
    SeaOrm,
    clock::{duration_micros, moment, to_duration},
    rows,
};

const BACKLOG: &str = "count what waits";
const HANDLED: &str = "look for handled messages";
const EDIT: &str = "change a dead row";
const RESCHEDULE: &str = "change a delayed event";
const REPLAY: &str = "replay a dead row";
const DISCARD: &str = "discard a dead row";
const RELEASE: &str = "let later rows pass a dead row";

/// Each count stops at a limit, so that this is as quick for a million rows as for ten thousand.
pub(super) async fn backlog(store: &SeaOrm, target: &str) -> Result<Backlog, StoreError> {
    let table = store.outbox(target, BACKLOG)?;
    let (held, lease) = (&store.tables().held, &store.tables().lease);
    let dialect = store.dialect();
    let now = store.now();
    let age = |time| format!("{} - {}", dialect.micros(&now), dialect.micros(time));
    let limit = Backlog::COUNT_LIMIT;

    // The outbox is counted from the highest number down: below the first row lie deleted rows, as long as a snapshot needs
    // them. It is ordered by number, and its first row is about its oldest one.
    let mut parts = vec![format!(
        "SELECT 'outbox' AS name, \
         (SELECT COUNT(*) FROM (SELECT seq FROM {table} ORDER BY seq DESC LIMIT {limit}) AS w) AS number, \
         (SELECT {} FROM {table} ORDER BY seq LIMIT 1) AS age, '' AS holder",
        age("occurred_at")
    )];
    parts.extend(HeldReason::ALL.map(|reason| {
        let since = match reason {
            HeldReason::Scheduled => "due_at",
            _ => "occurred_at",
        };
        format!(
            "SELECT '{reason}', COUNT(*), {}, '' FROM (\
               SELECT {since} AS since FROM {held} WHERE target = ? AND reason = '{reason}' ORDER BY due_at LIMIT {limit}\
             ) AS w",
            age("MIN(since)")
        )
    }));
    parts.push(format!(
        "SELECT 'relay', COALESCE(per_minute, 0), {}, COALESCE(holder, '') FROM {lease} \
         WHERE target = ? AND owner IS NOT NULL AND leased_until > {now}",
        dialect.micros(&format!("COALESCE(taken_at, {now})"))
    ));
    let values = vec![target.into(); parts.len() - 1];
    let found = store
        .query(BACKLOG, store.sql(&parts.join(" UNION ALL "), values))
        .await?;

    let mut backlog = Backlog::default();
    let mut oldest = None;
    for row in &found {
        let number = rows::int(row, 1).unwrap_or_default();
        let number = u64::try_from(number).unwrap_or_default();
        let name = rows::text(row, 0).unwrap_or_default();
        let mut age = rows::int(row, 2);
        match (name.as_str(), name.parse::<HeldReason>()) {
            ("outbox", _) => backlog.waiting = number,
            ("relay", _) => {
                backlog.relay = Some(ActiveRelay {
                    process: rows::text(row, 3).unwrap_or_default(),
                    since: moment(age.unwrap_or_default()),
                    per_minute: number.try_into().unwrap_or(u32::MAX),
                });
                continue;
            }
            (_, Ok(reason)) if number > 0 => {
                backlog.held.push((reason, number));
                // A scheduled row counts as waiting only when it is due.
                age = age.filter(|age| match reason {
                    HeldReason::Scheduled => *age >= 0,
                    reason => reason != HeldReason::Dead,
                });
            }
            _ => continue,
        }
        oldest = oldest.max(age);
    }
    backlog.oldest_age = oldest.map(to_duration);
    Ok(backlog)
}

pub(super) async fn last_handled(
    store: &SeaOrm,
    consumer: &str,
) -> Result<Option<Duration>, StoreError> {
    let micros = |time: &str| store.dialect().micros(time);
    let sql = format!(
        "SELECT {} - {} FROM (\
           SELECT consumer, processed_at FROM {} ORDER BY processed_at DESC LIMIT 100000\
         ) AS latest WHERE consumer = ? LIMIT 1",
        micros(&store.now()),
        micros("processed_at"),
        store.tables().inbox
    );
    let found = store
        .query(HANDLED, store.sql(&sql, vec![consumer.into()]))
        .await?;
    Ok(found
        .first()
        .and_then(|row| rows::int(row, 0))
        .map(to_duration))
}

pub(super) async fn handled_by_minute(store: &SeaOrm) -> Result<Vec<Handled>, StoreError> {
    const MINUTE: i64 = 60_000_000;
    let (dialect, now) = (store.dialect(), store.statement_time());
    // MySQL's division gives a decimal number, so whole minutes are found by the remainder.
    let sql = format!(
        "SELECT consumer, age - age % {MINUTE}, COUNT(*) FROM (\
           SELECT consumer, {} - {} AS age FROM {} WHERE processed_at > {} ORDER BY processed_at DESC LIMIT {}\
         ) AS latest GROUP BY 1, 2",
        dialect.micros(&now),
        dialect.micros("processed_at"),
        store.tables().inbox,
        dialect.later(&now, &(-60 * MINUTE).to_string()),
        Handled::LIMIT,
    );
    let found = store.query(HANDLED, store.sql(&sql, vec![])).await?;
    let handled = found.iter().filter_map(|row| {
        Some(Handled {
            consumer: rows::text(row, 0)?,
            minutes_ago: u32::try_from(rows::int(row, 1)?.max(0) / MINUTE).ok()?,
            count: rows::int(row, 2)?.try_into().ok()?,
        })
    });
    Ok(handled.collect())
}

pub(super) async fn replay_dead(store: &SeaOrm, target: &str, id: i64) -> Result<bool, StoreError> {
    let now = store.now();
    let sql = format!(
        "UPDATE {} SET reason = 'retrying', due_at = {now}, attempts = 0, changed_at = {now} \
         WHERE id = ? AND target = ? AND reason = 'dead'",
        store.tables().held
    );
    let done = store
        .execute(REPLAY, store.sql(&sql, vec![id.into(), target.into()]))
        .await?;
    Ok(done.rows_affected() == 1)
}

/// Later rows of its key wait only for a dead row that has a number.
pub(super) async fn release_dead(
    store: &SeaOrm,
    target: &str,
    id: i64,
) -> Result<bool, StoreError> {
    let sql = format!(
        "UPDATE {} SET seq = NULL, changed_at = {} WHERE id = ? AND target = ? AND reason = 'dead' AND seq IS NOT NULL",
        store.tables().held,
        store.now()
    );
    let done = store
        .execute(RELEASE, store.sql(&sql, vec![id.into(), target.into()]))
        .await?;
    Ok(done.rows_affected() == 1)
}

pub(super) async fn discard_dead(
    store: &SeaOrm,
    target: &str,
    id: i64,
) -> Result<bool, StoreError> {
    let sql = format!(
        "DELETE FROM {} WHERE id = ? AND target = ? AND reason = 'dead'",
        store.tables().held
    );
    let done = store
        .execute(DISCARD, store.sql(&sql, vec![id.into(), target.into()]))
        .await?;
    Ok(done.rows_affected() == 1)
}

pub(super) async fn edit_dead(
    store: &SeaOrm,
    target: &str,
    id: i64,
    payload: &[u8],
) -> Result<bool, StoreError> {
    let sql = format!(
        "UPDATE {} SET payload = ?, changed_at = {} WHERE id = ? AND target = ? AND reason = 'dead'",
        store.tables().held,
        store.now()
    );
    let values = vec![payload.to_vec().into(), id.into(), target.into()];
    let done = store.execute(EDIT, store.sql(&sql, values)).await?;
    Ok(done.rows_affected() == 1)
}

pub(super) async fn reschedule(
    store: &SeaOrm,
    target: &str,
    id: i64,
    delay: Option<Duration>,
) -> Result<bool, StoreError> {
    let (table, these) = (
        &store.tables().held,
        "id = ? AND target = ? AND reason = 'scheduled'",
    );
    let (sql, mut values) = match delay {
        Some(delay) => (
            format!(
                "UPDATE {table} SET due_at = {} WHERE {these}",
                store.later()
            ),
            vec![duration_micros(delay).into()],
        ),
        None => (format!("DELETE FROM {table} WHERE {these}"), vec![]),
    };
    values.extend([id.into(), target.into()]);
    let done = store.execute(RESCHEDULE, store.sql(&sql, values)).await?;
    Ok(done.rows_affected() == 1)
}
