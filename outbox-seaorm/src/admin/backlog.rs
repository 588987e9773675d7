//! Counts the events that wait.

use outbox_core::{
    error::StoreError,
    store::{ActiveRelay, Backlog, HeldReason},
};

use crate::{
    SeaOrm,
    db::clock::{moment, to_duration},
};

const BACKLOG: &str = "count what waits";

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
        // The other events concern all services, since they wait for the same relay.
        let own = match reason {
            HeldReason::Dead => format!(" AND {}", store.service.sees("service")),
            _ => String::new(),
        };
        format!(
            "SELECT '{reason}', COUNT(*), {}, '' FROM (\
               SELECT {since} AS since FROM {held} WHERE target = ? AND reason = '{reason}'{own} ORDER BY due_at LIMIT {limit}\
             ) AS w",
            age("MIN(since)")
        )
    }));
    parts.push(format!(
        "SELECT 'relay', per_minute, {}, COALESCE(holder, '') FROM {lease} \
         WHERE name = ? AND owner IS NOT NULL AND leased_until > {now}",
        dialect.micros(&format!("COALESCE(taken_at, {now})"))
    ));
    let values = vec![target.into(); parts.len() - 1];
    let statement = store.sql(&parts.join(" UNION ALL "), values);
    let found = store.fetch(BACKLOG, statement, |row| {
        let (name, number) = (row.get::<String>("name")?, row.get::<u64>("number")?);
        Ok((
            name,
            number,
            row.get::<Option<i64>>("age")?,
            row.get("holder")?,
        ))
    });

    let mut backlog = Backlog::default();
    let mut oldest = None;
    for (name, number, mut age, holder) in found.await? {
        match (name.as_str(), name.parse::<HeldReason>()) {
            ("outbox", _) => backlog.waiting = number,
            ("relay", _) => {
                backlog.relay = Some(ActiveRelay {
                    process: holder,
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
