//! Limits the rate at which the letters of a replay become due.
//!
//! Due times alone cannot keep a rate, because after an outage all letters of a replay are overdue at once. So each
//! letter also waits until it is *released*, which sets its `paced_by` to 0. Letters are released in small steps. Each
//! step advances `release_at` in the replay's entry in the audit log, and no process takes the next step before that
//! time.

use std::time::Duration;

use outbox_core::error::StoreError;

use crate::{
    SeaOrm,
    db::{
        clock::{Clock, duration_micros},
        dialect::{Fragment, padded, sql},
        rows::SqlRow,
    },
    dead_letter::copies,
};

const RELEASE: &str = "release the next letters of a replay";
/// One step releases as many letters as the replay's rate allows in this time. If a step is late by up to this time,
/// the next step comes earlier by as much, so the average rate is kept.
pub(super) const STEP: Duration = Duration::from_millis(100);

/// Releases the consumer's next letters in each rate-limited replay. Returns the time until the next call can release
/// more, or `None` if no letter waits for its release.
pub(super) async fn release(
    store: &SeaOrm,
    consumer: &str,
) -> Result<Option<Duration>, StoreError> {
    let tables = store.tables();
    let next_replay = |after_entry: i64| {
        store.statement(sql!(
            "SELECT id, per_second FROM {tables.audit_log} \
             WHERE id = (SELECT MIN(paced_by) FROM {tables.dead_letter} WHERE paced_by > ${after_entry})"
        ))
    };
    let mut after_entry = 0_i64;
    let mut next_step_in = None;
    let read = |row: SqlRow<'_>| Ok((row.get("id")?, row.get::<u32>("per_second")?));
    while let Some((entry, rate)) = store
        .fetch_one(RELEASE, next_replay(after_entry), read)
        .await?
    {
        let due_in = release_step(store, consumer, entry, rate.max(1)).await?;
        next_step_in = next_step_in.into_iter().chain(due_in).min();
        after_entry = entry;
    }
    Ok(next_step_in)
}

/// Releases the consumer's next letters in the replay whose id in the audit log is `entry`, at `rate` letters per
/// second. Returns the time until the next step, or `None` if no letter is left.
async fn release_step(
    store: &SeaOrm,
    consumer: &str,
    entry: i64,
    rate: u32,
) -> Result<Option<Duration>, StoreError> {
    let table = &store.tables().dead_letter;
    let overdue_for = store.age("replay_at");
    let size = (STEP * rate).as_secs().clamp(1, 256);
    let select = sql!(
        "SELECT number, -{overdue_for} AS due_in FROM {table} WHERE paced_by = ${entry} AND consumer = ${consumer} \
         ORDER BY replay_at LIMIT ${size}"
    );
    let next = store
        .fetch(RELEASE, store.statement(select), |row| {
            Ok((row.get::<i64>("number")?, row.get::<Duration>("due_in")?))
        })
        .await?;
    let due: Vec<i64> = next
        .iter()
        .filter(|(_, due_in)| due_in.is_zero())
        .map(|(number, _)| *number)
        .collect();
    if due.is_empty() {
        return Ok(next.first().map(|(_, due_in)| *due_in));
    }
    if !reserve(store, entry, Duration::from_secs(due.len() as u64) / rate).await? {
        return Ok(Some(STEP));
    }
    let update = sql!(
        "UPDATE {table} SET paced_by = 0, {copies::outdate(store)} \
         WHERE number IN ({Fragment::list(padded(&due))}) AND paced_by = ${entry}"
    );
    store.execute(RELEASE, store.statement(update)).await?;
    Ok(Some(Duration::ZERO))
}

/// Reserves the next step of a replay for this process, by moving the replay's `release_at` forward by `time`. Returns
/// `false` and changes nothing if `release_at` is still in the future. No letter may then be released.
///
/// The rate always follows the database's clock, also if a test has set a manual clock.
async fn reserve(store: &SeaOrm, entry: i64, time: Duration) -> Result<bool, StoreError> {
    let dialect = store.dialect();
    let now = dialect.now(&Clock::Database);
    let earliest = dialect.add_micros(&now, &sql!("(-{duration_micros(STEP)})"));
    let start = sql!("(CASE WHEN release_at > {earliest} THEN release_at ELSE {earliest} END)");
    let end = store.shifted(&start, duration_micros(time));
    let statement = store.statement(sql!("UPDATE {store.tables().audit_log} SET release_at = {end} WHERE id = ${entry} AND release_at <= {now}"));
    Ok(store.execute(RELEASE, statement).await?.rows_affected() > 0)
}
