//! Keeps the rate of a replay.
//!
//! After an outage, all of its letters are overdue. So they are released in small steps, and each step moves `release_at` in the
//! replay's entry in the audit log. All processes and consumers share that time.

use std::time::Duration;

use outbox_core::error::StoreError;
use sea_orm::Value;

use crate::{
    SeaOrm,
    db::{
        clock::{Clock, duration_micros},
        dialect::{binds, padded},
        rows::{Row, signed},
    },
    dead_letter::copies,
};

const RELEASE: &str = "release the next letters of a replay";
/// A step has the letters of this time. A step that is late by this time does not lower the rate.
pub(super) const STEP: Duration = Duration::from_millis(100);

/// Releases the next step of each replay for one consumer. Returns the time until a further step, if there is one.
pub(super) async fn release(
    store: &SeaOrm,
    consumer: &str,
) -> Result<Option<Duration>, StoreError> {
    let sql = format!(
        "SELECT id, per_second FROM {} WHERE id = (SELECT MIN(paced_by) FROM {} WHERE paced_by > ?)",
        store.tables().audit_log,
        store.tables().dead_letter
    );
    let (mut after, mut next) = (0_i64, None);
    let read = |row: Row<'_>| Ok((row.get("id")?, row.get::<u32>("per_second")?));
    while let Some((entry, rate)) = store
        .fetch_one(RELEASE, store.sql(&sql, vec![after.into()]), read)
        .await?
    {
        let due_in = step(store, consumer, entry, rate.max(1)).await?;
        (after, next) = (entry, next.into_iter().chain(due_in).min());
    }
    Ok(next)
}

async fn step(
    store: &SeaOrm,
    consumer: &str,
    entry: i64,
    rate: u32,
) -> Result<Option<Duration>, StoreError> {
    let table = &store.tables().dead_letter;
    let sql = format!(
        "SELECT number, -{} AS due_in FROM {table} WHERE paced_by = ? AND consumer = ? ORDER BY replay_at LIMIT ?",
        store.age("replay_at")
    );
    let size = (STEP * rate).as_secs().clamp(1, 256);
    let next = store
        .fetch(
            RELEASE,
            store.sql(&sql, vec![entry.into(), consumer.into(), signed(size)]),
            |row| Ok((row.get::<i64>("number")?, row.get::<Duration>("due_in")?)),
        )
        .await?;
    let due: Vec<Value> = next
        .iter()
        .filter(|(_, due_in)| due_in.is_zero())
        .map(|(number, _)| (*number).into())
        .collect();
    if due.is_empty() {
        return Ok(next.first().map(|(_, due_in)| *due_in));
    }
    if !reserve(store, entry, Duration::from_secs(due.len() as u64) / rate).await? {
        return Ok(Some(STEP));
    }
    let mut values: Vec<_> = padded(&due).cloned().collect();
    let sql = format!(
        "UPDATE {table} SET paced_by = 0, {} WHERE number IN ({}) AND paced_by = ?",
        copies::outdate(store),
        binds(values.len())
    );
    values.push(entry.into());
    store.execute(RELEASE, store.sql(&sql, values)).await?;
    Ok(Some(Duration::ZERO))
}

/// Takes `time` of a replay. `false` if the time of the previous step has not passed. A test's clock does not apply.
async fn reserve(store: &SeaOrm, entry: i64, time: Duration) -> Result<bool, StoreError> {
    let dialect = store.dialect();
    let now = dialect.now(&Clock::Database);
    let earliest = dialect.add_micros(&now, &format!("(-{})", duration_micros(STEP)));
    let start = format!("(CASE WHEN release_at > {earliest} THEN release_at ELSE {earliest} END)");
    let sql = format!(
        "UPDATE {} SET release_at = {} WHERE id = ? AND release_at <= {now}",
        store.tables().audit_log,
        dialect.add_micros(&start, "?")
    );
    let statement = store.sql(&sql, vec![duration_micros(time).into(), entry.into()]);
    Ok(store.execute(RELEASE, statement).await?.rows_affected() > 0)
}
