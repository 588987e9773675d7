//! Counts the events that wait.

use outbox_core::{
    error::StoreError,
    store::{Backlog, HeldReason, Leader},
};

use crate::{
    SeaOrm,
    db::clock::{moment, to_duration},
};

const BACKLOG: &str = "count what waits";

/// Each count stops at a limit, so that this is as quick for a million rows as for ten thousand.
pub(crate) async fn backlog(store: &SeaOrm, target: &str) -> Result<Backlog, StoreError> {
    let table = store.outbox(target, BACKLOG)?;
    let (held, lease) = (&store.tables().held, &store.tables().lease);
    let dialect = store.dialect();
    let now = store.now();
    let age = |time| format!("{} - {}", dialect.micros(&now), dialect.micros(time));
    let limit = Backlog::COUNT_LIMIT;

    let leader =
        format!("FROM {lease} WHERE name = ? AND owner IS NOT NULL AND leased_until > {now}");

    // Deleted rows stay in the table as long as a snapshot needs them. The leader knows where they end. The outbox is
    // ordered by number, and its first row is about its oldest one.
    let waiting =
        format!("FROM {table} WHERE seq >= COALESCE((SELECT first_seq {leader}), 0) ORDER BY seq");
    // With only `seq` selected, MySQL scans the whole primary key if its statistics say that the table is empty.
    let mut parts = vec![format!(
        "SELECT 'outbox' AS name, (SELECT COUNT(*) FROM (SELECT seq, attempts {waiting} LIMIT {limit}) AS w) AS number, \
         (SELECT {} {waiting} LIMIT 1) AS age, '' AS holder",
        age("occurred_at")
    )];
    for reason in HeldReason::ALL {
        let since = match reason {
            HeldReason::Scheduled => "due_at",
            _ => "occurred_at",
        };
        // Only dead events concern one service. The others wait for the relay that all services share.
        let selections = match (reason, store.service.name()) {
            (HeldReason::Dead, Some(_)) => vec![
                format!(
                    "AND {} ORDER BY service, reason, id",
                    store.service.owns("service")
                ),
                "AND service IS NULL ORDER BY service, reason, id".to_owned(),
            ],
            _ => vec!["ORDER BY due_at".to_owned()],
        };
        parts.extend(selections.into_iter().map(|selection| {
            format!(
                "SELECT '{reason}', COUNT(*), {}, '' FROM (\
                   SELECT {since} AS since FROM {held} WHERE target = ? AND reason = '{reason}' {selection} LIMIT {limit}\
                 ) AS w",
                age("MIN(since)")
            )
        }));
    }
    parts.push(format!(
        "SELECT 'relay', per_minute, {}, COALESCE(holder, '') {leader}",
        dialect.micros(&format!("COALESCE(taken_at, {now})"))
    ));
    let values = vec![target.into(); parts.len() + 1];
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
            ("outbox", _) => backlog.pending = number,
            ("relay", _) => {
                backlog.relay = Some(Leader::new(
                    holder,
                    moment(age.unwrap_or_default()),
                    number.try_into().unwrap_or(u32::MAX),
                ));
                continue;
            }
            (_, Ok(reason)) if number > 0 => {
                match backlog.held.iter_mut().find(|held| held.0 == reason) {
                    Some((_, sum)) => *sum = (*sum + number).min(limit),
                    None => backlog.held.push((reason, number)),
                }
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
