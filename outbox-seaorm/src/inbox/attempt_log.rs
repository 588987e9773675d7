//! The attempt log: what is recorded of starts and of their ends.
//!
//! An answer can get lost, and then a write is repeated. So each start has an id, and the row keeps the last one
//! that was recorded and the last one that has ended: a repeated write finds its own id and changes nothing.

use outbox_core::{
    error::StoreError,
    store::{AttemptEnd, AttemptLog, AttemptStart, Charge, InboxStore, OperatorRequest, RetryNote},
};
use sea_orm::{Statement, Value};
use uuid::Uuid;

use super::coalesce::Step;
use crate::{
    SeaOrm,
    db::{Upsert, clock::duration_micros, text::clip},
};

const LOG: &str = "read the attempts at a message";
const OPEN: &str = "record an attempt's start";
const END: &str = "record an attempt's end";
const NOTE: &str = "record when a message is retried";
const CLEAR: &str = "forget the attempts at a message";

/// The primary key of the table.
const KEY: &str = "message_id, consumer";

pub(super) async fn attempt_log(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
) -> Result<AttemptLog, StoreError> {
    let log = store.fetch_one(LOG, read(store, consumer, id), |row| {
        Ok(AttemptLog {
            attempts: row.get("attempts")?,
            open_starts: row.get("open_starts")?,
            isolated_starts: row.get("isolated_starts")?,
            waits: row.get::<Option<_>>("waits")?.unwrap_or(0),
            transaction_ended: row.get::<Option<_>>("transaction_ended")? == Some(true),
            running: row.get("running")?,
            waiting_since: row.get("waiting_since")?,
            uncounted: row.get("uncounted")?,
            first_error: row.get("first_error")?,
            last_error: row.get("last_error")?,
            first_failed_at: row.get("first_failed_at")?,
            last_failed_at: row.get("last_failed_at")?,
            request: match row.get::<Option<String>>("request")?.as_deref() {
                Some("retry") => Some(OperatorRequest::Retry),
                Some("dead-letter") => Some(OperatorRequest::DeadLetter),
                _ => None,
            },
        })
    });
    Ok(log.await?.unwrap_or_default())
}

pub(super) async fn start_attempt(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    start: &AttemptStart,
) -> Result<bool, StoreError> {
    let step = Step::Start(start.exclusive_for);
    if start.first
        && store
            .coalesced(OPEN, step, consumer, [(id, start.start)])
            .await
    {
        return Ok(true);
    }
    store
        .upsert(OPEN, &record_start(store, consumer, id, start))
        .await
}

pub(super) async fn renew_attempt(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    start: &AttemptStart,
) -> Result<(), StoreError> {
    let write = record_start(store, consumer, id, start);
    store.execute(OPEN, write.update).await.map(drop)
}

pub(super) async fn finish_attempt(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    end: &AttemptEnd,
) -> Result<AttemptLog, StoreError> {
    store
        .upsert(END, &record_end(store, consumer, id, end))
        .await?;
    store.attempt_log(consumer, id).await
}

pub(super) async fn note_retry(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    note: &RetryNote,
) -> Result<(), StoreError> {
    let sql = format!(
        "UPDATE {} SET event_id = ?, event_type = ?, ordering_key = ?, receipt = ?, next_attempt_at = {} \
         WHERE message_id = ? AND consumer = ?",
        store.tables().attempt,
        store.later()
    );
    let values = vec![
        note.message_id.into(),
        note.event_type.as_str().into(),
        note.key.clone().into(),
        note.receipt.clone().into(),
        duration_micros(note.delay).into(),
        id.into(),
        store.service.qualify(consumer).into(),
    ];
    store.execute(NOTE, store.sql(&sql, values)).await.map(drop)
}

pub(super) async fn clear(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    own: Option<Uuid>,
) -> Result<(), StoreError> {
    if let Some(own) = own
        && store
            .coalesced(CLEAR, Step::Clear, consumer, [(id, own)])
            .await
    {
        return Ok(());
    }
    // A copy must not erase that the original has to become a dead letter.
    let keep_ended = own.map_or("", |_| " AND transaction_ended IS NULL");
    let sql = format!(
        "DELETE FROM {} WHERE message_id = ? AND consumer = ? \
         AND (exclusive_until IS NULL OR exclusive_until <= {} OR last_start = ?){keep_ended}",
        store.tables().attempt,
        store.now()
    );
    let values = vec![
        id.into(),
        store.service.qualify(consumer).into(),
        own.into(),
    ];
    store
        .execute(CLEAR, store.sql(&sql, values))
        .await
        .map(drop)
}

fn read(store: &SeaOrm, consumer: &str, id: Uuid) -> Statement {
    let sql = format!(
        "SELECT attempts, open_starts, isolated_starts, uncounted, first_error, last_error, waits, transaction_ended, request, \
         {} AS first_failed_at, {} AS last_failed_at, {} AS waiting_since, \
         CASE WHEN exclusive_until > {} THEN 1 ELSE 0 END AS running FROM {} WHERE message_id = ? AND consumer = ?",
        store.micros("first_failed_at"),
        store.micros("last_failed_at"),
        store.micros("waiting_since"),
        store.now(),
        store.tables().attempt
    );
    store.sql(
        &sql,
        vec![id.into(), store.service.qualify(consumer).into()],
    )
}

/// Records a start, unless another one is exclusive.
fn record_start(store: &SeaOrm, consumer: &str, id: Uuid, start: &AttemptStart) -> Upsert {
    let (now, later) = (store.now(), store.later());
    let (isolated, own): (Value, Value) = (i32::from(start.isolated).into(), start.start.into());
    // NULL without a time: "until now" would keep out a start that waited for this one's lock, as its now is earlier.
    let exclusive = Some(start.exclusive_for).filter(|time| !time.is_zero());
    let exclusive: Value = exclusive.map(duration_micros).into();
    let update = format!(
        "open_starts = CASE WHEN last_start = ? THEN open_starts ELSE open_starts + 1 END, \
         isolated_starts = CASE WHEN last_start = ? THEN isolated_starts ELSE isolated_starts + ? END, \
         last_start = ?, exclusive_until = {later}, changed_at = {now}, next_attempt_at = NULL, receipt = NULL, \
         request = NULLIF(request, 'retry')"
    );
    let changed = vec![
        own.clone(),
        own.clone(),
        isolated.clone(),
        own.clone(),
        exclusive.clone(),
    ];
    let condition =
        format!("(last_start = ? OR exclusive_until IS NULL OR exclusive_until <= {now})");
    let inserted = [
        ("open_starts", "?", Some(1.into())),
        ("isolated_starts", "?", Some(isolated)),
        ("last_start", "?", Some(own.clone())),
        ("exclusive_until", later.as_str(), Some(exclusive)),
    ];
    Upsert {
        update: change(store, consumer, id, &update, changed, &condition, own),
        key: KEY,
        insert: insert(store, consumer, id, &inserted),
    }
}

/// Records an end. If pruning or an operator has removed the row, the new row has this end only.
fn record_end(store: &SeaOrm, consumer: &str, id: Uuid, end: &AttemptEnd) -> Upsert {
    let now = store.now();
    let counted = i32::from(matches!(
        end.charge,
        Charge::Attempt | Charge::TransactionEnded
    ));
    let isolated = i32::from(end.opened && end.isolated);
    // The end of an isolated start closes all open starts.
    let opened = if isolated == 1 {
        i32::MAX
    } else {
        end.opened.into()
    };
    let ended: Value = (end.charge == Charge::TransactionEnded).then_some(1).into();
    let (uncounted, waits) = match end.charge {
        Charge::Attempt | Charge::TransactionEnded => ("0", None),
        Charge::Uncounted => ("uncounted + 1", None),
        Charge::Wait(waits) => ("uncounted", i32::try_from(waits).ok()),
        Charge::Nothing => ("uncounted", None),
    };
    let (own, error): (Value, Value) = (end.start.into(), clip(end.error.as_deref()).into());
    let waiting_since = if end.charge == Charge::Wait(1) {
        &now
    } else {
        "NULL"
    };
    let failed_at = if end.error.is_some() { &now } else { "NULL" };
    let update = format!(
        "attempts = attempts + ?, waits = COALESCE(?, waits), transaction_ended = COALESCE(?, transaction_ended), \
         open_starts = CASE WHEN open_starts > ? THEN open_starts - ? ELSE 0 END, \
         isolated_starts = CASE WHEN isolated_starts > ? THEN isolated_starts - ? ELSE 0 END, \
         uncounted = {uncounted}, first_error = COALESCE(first_error, ?), last_error = COALESCE(?, last_error), \
         first_failed_at = COALESCE(first_failed_at, {failed_at}), \
         last_failed_at = COALESCE({failed_at}, last_failed_at), \
         exclusive_until = CASE WHEN last_start = ? THEN NULL ELSE exclusive_until END, \
         waiting_since = COALESCE({waiting_since}, waiting_since), last_end = ?, changed_at = {now}"
    );
    let changed = vec![
        counted.into(),
        waits.into(),
        ended.clone(),
        opened.into(),
        opened.into(),
        isolated.into(),
        isolated.into(),
        error.clone(),
        error.clone(),
        own.clone(),
        own.clone(),
    ];
    let inserted = [
        ("attempts", "?", Some(counted.into())),
        (
            "uncounted",
            "?",
            Some(i32::from(end.charge == Charge::Uncounted).into()),
        ),
        ("waits", "?", Some(waits.into())),
        ("transaction_ended", "?", Some(ended)),
        ("first_error", "?", Some(error.clone())),
        ("last_error", "?", Some(error)),
        ("first_failed_at", failed_at, None),
        ("last_failed_at", failed_at, None),
        ("waiting_since", waiting_since, None),
        ("last_end", "?", Some(own.clone())),
    ];
    let condition = "(last_end IS NULL OR last_end <> ?)";
    Upsert {
        update: change(store, consumer, id, &update, changed, condition, own),
        key: KEY,
        insert: insert(store, consumer, id, &inserted),
    }
}

fn change(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    changes: &str,
    mut values: Vec<Value>,
    condition: &str,
    own: Value,
) -> Statement {
    let sql = format!(
        "UPDATE {} SET {changes} WHERE message_id = ? AND consumer = ? AND {condition}",
        store.tables().attempt
    );
    values.extend([id.into(), store.service.qualify(consumer).into(), own]);
    store.sql(&sql, values)
}

/// Inserts a row unless there is one; counters that are not given are zero.
fn insert(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    columns: &[(&str, &str, Option<Value>)],
) -> Statement {
    let now = store.now();
    let mut names = vec!["message_id", "consumer", "changed_at"];
    let mut places = vec!["?", "?", now.as_str()];
    let mut values: Vec<Value> = vec![id.into(), store.service.qualify(consumer).into()];
    for (name, place, value) in columns {
        names.push(name);
        places.push(place);
        values.extend(value.clone());
    }
    for counter in ["attempts", "open_starts", "isolated_starts", "uncounted"] {
        if !names.contains(&counter) {
            names.push(counter);
            places.push("0");
        }
    }
    let (names, places, table) = (names.join(", "), places.join(", "), &store.tables().attempt);
    let sql = format!("INSERT INTO {table} ({names}) VALUES ({places})");
    store.sql(&sql, values)
}
