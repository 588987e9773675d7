//! Reads and writes the attempt log, which has one row per message with its open and ended attempts.
//!
//! The answer to a write can get lost, and the write is then repeated. So each attempt has an id, and the row keeps the ids
//! of the last attempts that have started and ended. A repeated write finds its own id there, and counts nothing twice.
//!
//! `attempt_of` tells apart two messages to which one publisher has given the same id. Release 0.1 leaves it NULL.

use outbox_core::{
    error::StoreError,
    store::{AttemptEnd, AttemptLog, Charge, InboxStore, OpenAttempt, OperatorRequest, RetryNote},
};
use sea_orm::Statement;
use uuid::Uuid;

use super::coalesce::CoalescedStep;
use crate::{
    SeaOrm,
    db::{
        Upsert,
        clock::duration_micros,
        dialect::{Fragment, sql},
        text::clip,
    },
    store::CoalescedRow,
};

const LOG: &str = "read the attempts at a message";
const OPEN: &str = "open an attempt";
const END: &str = "record an attempt's end";
const NOTE: &str = "record when a message is retried";
const COPY: &str = "pass the attempts at a replaced message on";
const FORGIVE: &str = "forgive the attempts at a job that has advanced";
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
            open_attempts: row.get("open_starts")?,
            isolated_attempts: row.get("isolated_starts")?,
            waits: row.get::<Option<_>>("waits")?.unwrap_or(0),
            transaction_ended: row.get::<Option<_>>("transaction_ended")? == Some(true),
            missing: row.get("missing_messages")?,
            running: row.get("running")?,
            copy_id: row.get("attempt_of")?,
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

/// Records that an attempt starts. Returns `false`, and records nothing, if another attempt at the message is still
/// *exclusive*: it has not ended, and its `exclusive_for` has not passed.
pub(super) async fn open_attempt(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    attempt: &OpenAttempt,
) -> Result<bool, StoreError> {
    if attempt.first {
        // A first attempt usually has no row yet, so its INSERT can be shared with other messages.
        let step = CoalescedStep::OpenAttempt(attempt.exclusive_for);
        let row = CoalescedRow {
            message_id: id,
            token: attempt.attempt_id,
            copy_id: attempt.copy_id,
            tenant: attempt.tenant,
        };
        if store.coalesced(OPEN, step, consumer, [row]).await {
            return Ok(true);
        }
    }
    store
        .upsert(OPEN, &record_open(store, consumer, id, attempt))
        .await
}

/// Extends the time for which a running attempt keeps other attempts at the message from starting.
pub(super) async fn renew_attempt(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    attempt: &OpenAttempt,
) -> Result<(), StoreError> {
    let write = record_open(store, consumer, id, attempt);
    store.execute(OPEN, write.update).await.map(drop)
}

/// Takes or renews the lock of a row for the attempt of another consumer. The row's counters stay.
pub(super) async fn lock(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    attempt: &OpenAttempt,
) -> Result<bool, StoreError> {
    let now = store.now();
    let table = &store.tables().attempt;
    let consumer = store.service.qualify(consumer);
    let own = attempt.attempt_id;
    let until = store.after(attempt.exclusive_for);
    let update = sql!(
        "UPDATE {table} SET last_start = ${own}, exclusive_until = {until} WHERE message_id = ${id} AND consumer = ${consumer} \
         AND (last_start = ${own} OR exclusive_until IS NULL OR exclusive_until <= {now})"
    );
    let insert = sql!(
        "INSERT INTO {table} (message_id, consumer, changed_at, open_starts, isolated_starts, last_start, exclusive_until, attempts, \
         uncounted) VALUES (${id}, ${consumer}, {now}, 0, 0, ${own}, {until}, 0, 0)"
    );
    store
        .upsert(
            OPEN,
            &Upsert {
                update: store.statement(update),
                key: KEY,
                insert: store.statement(insert),
            },
        )
        .await
}

/// Undoes [`lock`]. Deletes the row, unless its own consumer has written to it.
pub(super) async fn unlock(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    own: Uuid,
) -> Result<(), StoreError> {
    let table = &store.tables().attempt;
    let is_own = sql!(
        "message_id = ${id} AND consumer = ${store.service.qualify(consumer)} AND last_start = ${own}"
    );
    let delete = sql!(
        "DELETE FROM {table} WHERE {is_own} AND open_starts = 0 AND last_end IS NULL AND attempts = 0 AND waits IS NULL"
    );
    if store
        .execute(END, store.statement(delete))
        .await?
        .rows_affected()
        == 0
    {
        store
            .execute(
                END,
                store.statement(sql!(
                    "UPDATE {table} SET exclusive_until = NULL WHERE {is_own}"
                )),
            )
            .await?;
    }
    Ok(())
}

/// Records the end of an attempt, and returns the log that includes this end.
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

/// Stores when a message will be retried, and the details by which an operator can find the message.
pub(super) async fn note_retry(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    note: &RetryNote,
) -> Result<(), StoreError> {
    let update = sql!(
        "UPDATE {store.tables().attempt} SET event_id = ${note.message_id}, event_type = ${note.event_type}, \
         ordering_key = ${note.key}, attempt_tenant = ${note.tenant}, receipt = ${note.receipt}, next_attempt_at = {store.after(note.delay)} \
         WHERE message_id = ${id} AND consumer = ${store.service.qualify(consumer)}"
    );
    store.execute(NOTE, store.statement(update)).await.map(drop)
}

/// Copies the failures and waits of the message `id` into a new row for `heir`. The caller deletes the old row.
pub(super) async fn copy_log(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    heir: Uuid,
) -> Result<(), StoreError> {
    const KEPT: &str = "consumer, attempts, uncounted, waits, first_error, last_error, waiting_since, first_failed_at, \
                        last_failed_at, missing_messages";
    let table = &store.tables().attempt;
    let insert = sql!(
        "INSERT INTO {table} (message_id, open_starts, isolated_starts, changed_at, {KEPT}) \
         SELECT ${heir}, 0, 0, {store.now()}, {KEPT} FROM {table} \
         WHERE message_id = ${id} AND consumer = ${store.service.qualify(consumer)}"
    );
    store
        .insert_new(COPY, store.statement(insert), KEY)
        .await
        .map(drop)
}

/// Resets the counters of a job that has committed a checkpoint with `number`. An attempt that still runs stays open.
///
/// The chunk's own transaction cannot do this. It would lock the row that the heartbeats renew.
pub(super) async fn forgive(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    number: i64,
) -> Result<(), StoreError> {
    let update = sql!(
        "UPDATE {store.tables().attempt} SET attempts = 0, uncounted = 0, waits = NULL, waiting_since = NULL, \
         first_error = NULL, first_failed_at = NULL, isolated_starts = 0, \
         open_starts = CASE WHEN exclusive_until > {store.now()} THEN 1 ELSE 0 END, forgiven_number = ${number} \
         WHERE message_id = ${id} AND consumer = ${store.service.qualify(consumer)} \
         AND (forgiven_number IS NULL OR forgiven_number < ${number})"
    );
    store
        .execute(FORGIVE, store.statement(update))
        .await
        .map(drop)
}

/// Deletes a message's row from the attempt log. The row stays if another attempt is still running and excludes others.
/// `own` is the id of the caller's attempt, which does not count as another one.
pub(super) async fn clear(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    own: Option<Uuid>,
) -> Result<(), StoreError> {
    if let Some(own) = own {
        let row = CoalescedRow {
            message_id: id,
            token: own,
            copy_id: None,
            tenant: None,
        };
        if store
            .coalesced(CLEAR, CoalescedStep::ClearAttempts, consumer, [row])
            .await
        {
            return Ok(());
        }
    }
    // The row can say that a handler has ended its transaction, so that the message must become a dead letter. The success
    // of a copy of the message must not erase that.
    let keep_ended = if own.is_some() {
        " AND transaction_ended IS NULL"
    } else {
        ""
    };
    let delete = sql!(
        "DELETE FROM {store.tables().attempt} WHERE message_id = ${id} AND consumer = ${store.service.qualify(consumer)} \
         AND (exclusive_until IS NULL OR exclusive_until <= {store.now()} OR last_start = ${own}){keep_ended}"
    );
    store
        .execute(CLEAR, store.statement(delete))
        .await
        .map(drop)
}

fn read(store: &SeaOrm, consumer: &str, id: Uuid) -> Statement {
    let first_failed_at = store.micros("first_failed_at");
    let last_failed_at = store.micros("last_failed_at");
    let waiting_since = store.micros("waiting_since");
    store.statement(sql!(
        "SELECT attempts, open_starts, isolated_starts, uncounted, first_error, last_error, waits, transaction_ended, request, \
         missing_messages, attempt_of, \
         {first_failed_at} AS first_failed_at, {last_failed_at} AS last_failed_at, {waiting_since} AS waiting_since, \
         CASE WHEN exclusive_until > {store.now()} THEN 1 ELSE 0 END AS running \
         FROM {store.tables().attempt} WHERE message_id = ${id} AND consumer = ${store.service.qualify(consumer)}"
    ))
}

/// Returns the further condition that a row is not that of a different message with the same id.
fn belongs_to(copy_id: Option<Uuid>) -> Fragment {
    let condition = copy_id.map(|own| sql!(" AND COALESCE(attempt_of, ${own}) = ${own}"));
    condition.unwrap_or_default()
}

/// Returns the statements that record the start of an attempt. They change nothing while the `exclusive_until` of
/// another attempt is in the future.
fn record_open(store: &SeaOrm, consumer: &str, id: Uuid, attempt: &OpenAttempt) -> Upsert {
    let now = store.now();
    let table = &store.tables().attempt;
    let consumer = store.service.qualify(consumer);
    let isolated = i32::from(attempt.isolated);
    let own = attempt.attempt_id;
    // An attempt that excludes no others stores NULL in `exclusive_until`, and not the current time. A statement that
    // has waited for this row's lock has read the clock before the wait. For that statement the stored time would be in
    // the future, so it would refuse its own attempt.
    let exclusive_for = Some(attempt.exclusive_for).filter(|time| !time.is_zero());
    let exclusive_until = store.later(sql!("${exclusive_for.map(duration_micros)}"));
    let update = sql!(
        "UPDATE {table} SET open_starts = CASE WHEN last_start = ${own} THEN open_starts ELSE open_starts + 1 END, \
         isolated_starts = CASE WHEN last_start = ${own} THEN isolated_starts ELSE isolated_starts + ${isolated} END, \
         last_start = ${own}, exclusive_until = {exclusive_until}, changed_at = {now}, next_attempt_at = NULL, \
         receipt = NULL, request = NULLIF(request, 'retry'), attempt_of = COALESCE(attempt_of, ${attempt.copy_id}) \
         WHERE message_id = ${id} AND consumer = ${consumer}{belongs_to(attempt.copy_id)} \
         AND (last_start = ${own} OR exclusive_until IS NULL OR exclusive_until <= {now})"
    );
    let insert = sql!(
        "INSERT INTO {table} (message_id, consumer, changed_at, open_starts, isolated_starts, last_start, exclusive_until, \
         attempts, uncounted, attempt_of, attempt_tenant) \
         VALUES (${id}, ${consumer}, {now}, 1, ${isolated}, ${own}, {exclusive_until}, 0, 0, ${attempt.copy_id}, ${attempt.tenant})"
    );
    Upsert {
        update: store.statement(update),
        key: KEY,
        insert: store.statement(insert),
    }
}

/// What the end of an attempt changes in the counters of its row.
struct CounterChanges {
    /// The number of attempts that the end adds: 0 or 1.
    attempts: i32,
    /// The amount to subtract from `open_starts`, the count of attempts that have started and not ended. The column
    /// does not go below zero.
    closed: i32,
    /// The amount to subtract from `isolated_starts`, the count of unended attempts that ran with no other handler. The
    /// column does not go below zero.
    closed_isolated: i32,
    /// The SQL expression for the new value of the column `uncounted`, which counts the failures that use no attempt.
    uncounted: &'static str,
    /// The new count of the message's waits for a service or for an earlier version. `None` if the count stays.
    waits: Option<i32>,
}

impl CounterChanges {
    fn of(end: &AttemptEnd) -> Self {
        let closes_isolated = end.opened && end.isolated;
        let unchanged = Self {
            attempts: 0,
            // The message has run with no other handler, and the process has survived. So the message has not caused
            // the earlier crashes, and the attempts that those crashes left open are closed, too.
            closed: if closes_isolated {
                i32::MAX
            } else {
                end.opened.into()
            },
            closed_isolated: closes_isolated.into(),
            uncounted: "uncounted",
            waits: None,
        };
        match end.charge {
            Charge::Attempt | Charge::TransactionEnded => Self {
                attempts: 1,
                uncounted: "0",
                ..unchanged
            },
            Charge::Uncounted => Self {
                uncounted: "uncounted + 1",
                ..unchanged
            },
            Charge::Wait(waits) => Self {
                waits: i32::try_from(waits).ok(),
                ..unchanged
            },
            Charge::Nothing => unchanged,
        }
    }
}

/// Returns the statements that record the end of an attempt. If pruning or an operator has removed the message's row,
/// they insert a new row that counts only this attempt.
fn record_end(store: &SeaOrm, consumer: &str, id: Uuid, end: &AttemptEnd) -> Upsert {
    let now = store.now();
    let CounterChanges {
        attempts,
        closed,
        closed_isolated,
        uncounted,
        waits,
    } = CounterChanges::of(end);
    let table = &store.tables().attempt;
    let consumer = store.service.qualify(consumer);
    let ended = (end.charge == Charge::TransactionEnded).then_some(1_i32);
    let own = end.attempt_id;
    let error = clip(end.error.as_deref());
    let is_first_wait = end.charge == Charge::Wait(1);
    let null = sql!("NULL");
    let waiting_since = if is_first_wait { &now } else { &null };
    let failed_at = if end.error.is_some() { &now } else { &null };
    // A NULL parameter or expression leaves its column as it is.
    let update = sql!(
        "UPDATE {table} SET attempts = attempts + ${attempts}, waits = COALESCE(${waits}, waits), \
         transaction_ended = COALESCE(${ended}, transaction_ended), missing_messages = COALESCE(${end.missing}, missing_messages), \
         open_starts = CASE WHEN open_starts > ${closed} THEN open_starts - ${closed} ELSE 0 END, \
         isolated_starts = CASE WHEN isolated_starts > ${closed_isolated} THEN isolated_starts - ${closed_isolated} ELSE 0 END, \
         uncounted = {uncounted}, first_error = COALESCE(first_error, ${error}), last_error = COALESCE(${error}, last_error), \
         first_failed_at = COALESCE(first_failed_at, {failed_at}), \
         last_failed_at = COALESCE({failed_at}, last_failed_at), \
         exclusive_until = CASE WHEN last_start = ${own} THEN NULL ELSE exclusive_until END, \
         waiting_since = COALESCE({waiting_since}, waiting_since), last_end = ${own}, changed_at = {now}, \
         attempt_of = COALESCE(attempt_of, ${end.copy_id}) \
         WHERE message_id = ${id} AND consumer = ${consumer}{belongs_to(end.copy_id)} AND (last_end IS NULL OR last_end <> ${own})"
    );
    let first_uncounted = i32::from(end.charge == Charge::Uncounted);
    let insert = sql!(
        "INSERT INTO {table} (message_id, consumer, changed_at, attempts, uncounted, waits, transaction_ended, missing_messages, \
         first_error, last_error, first_failed_at, last_failed_at, waiting_since, last_end, open_starts, isolated_starts, attempt_of) \
         VALUES (${id}, ${consumer}, {now}, ${attempts}, ${first_uncounted}, ${waits}, ${ended}, ${end.missing}, \
         ${error}, ${error}, {failed_at}, {failed_at}, {waiting_since}, ${own}, 0, 0, ${end.copy_id})"
    );
    Upsert {
        update: store.statement(update),
        key: KEY,
        insert: store.statement(insert),
    }
}
