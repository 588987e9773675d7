//! Moves rows from the outbox into the stream and the queues, and claims messages for the subscriptions of this process.
//!
//! The statement reads the queues' subjects from its snapshot. A transaction that changes them locks the stream's row first.
//! If one has done so since the last store, the snapshot can be too old, and the statement does nothing:
//!
//! - After a store, the row's `xmax` is zero or equal to its `xmin`. Any other lock leaves its transaction's id in `xmax`.
//! - `xmin` is compared again if the lock finds a newer version. [`counter::lock`](crate::queue::stream::counter::lock) writes one.
//! - The statement never waits for this lock, so no transaction fits between the check and the lock.

use std::{sync::Arc, time::SystemTime};

use outbox_core::{error::StoreError, store::EncodedRow};
use sea_orm::{DbErr, Statement};
use tokio::time::Instant;

use super::session::{may_fit, statement};
use crate::{
    SeaOrm,
    db::{clock::duration_micros, dialect::Items, pools::SESSION_FITS, rows::Row, tables::Table},
    queue::{
        enqueue::{Enqueued, STORE, taken},
        message::{CONTENT, STREAM, lines},
    },
    state::subscriptions::WaitingPull,
};

/// The condition of [`subject::matches`](outbox_core::subject::matches). `LIKE` is faster, and rules most filters out.
const MATCHES: &str = "subject LIKE translate(filter, '*>', '%%') ESCAPE '' AND (subject = filter OR NOT EXISTS (
    SELECT FROM unnest(string_to_array(filter, '.'), string_to_array(subject, '.')) AS t(part, token)
    WHERE CASE WHEN part IS NULL THEN right(filter, 1) <> '>' ELSE token IS NULL OR part NOT IN ('*', '>', token) END))";

/// Fails, and so rolls the statement back. The error shows the text.
const ROW_WAS_DELETED: &str =
    "current_setting('outbox: another relay has deleted a row meanwhile')";

/// A row of the result.
struct Share {
    /// The stream's number before the first message.
    stream_seq: i64,
    stored_at: SystemTime,
    /// `None` if no queue wants a message.
    queue: Option<QueueShare>,
}

/// The messages that one queue has got.
struct QueueShare {
    name: String,
    first_seq: i64,
    /// The indexes of the rows whose messages are claimed. They are the first ones of the queue.
    claimed: Vec<usize>,
    has_unclaimed: bool,
}

impl Share {
    fn read(row: Row<'_>) -> Result<Self, DbErr> {
        let queue = |name| {
            let claimed = row
                .get::<Option<String>>("claimed_indexes")?
                .unwrap_or_default();
            Ok::<_, DbErr>(QueueShare {
                name,
                first_seq: row.get("first_seq")?,
                claimed: claimed.split_whitespace().flat_map(str::parse).collect(),
                has_unclaimed: row.get::<u64>("unclaimed")? > 0,
            })
        };
        Ok(Self {
            stream_seq: row.get("stream_seq")?,
            stored_at: row.get("stored_micros")?,
            queue: row.get::<Option<String>>("name")?.map(queue).transpose()?,
        })
    }
}

/// `None` if a row is missing, if another transaction has locked the stream, or if the session does not fit.
pub(crate) async fn move_rows(
    store: &SeaOrm,
    outbox: &Table,
    rows: &[&EncodedRow],
) -> Result<Option<Enqueued>, StoreError> {
    if !may_fit(store) {
        return Ok(None);
    }
    let _in_flight = store.inner.in_flight.clone();
    let asking = store.inner.subscriptions.unordered_waiting_pulls();
    let mut enqueued = Enqueued::claimed_at(Instant::now());
    let shares = store
        .fetch(
            STORE,
            move_statement(store, outbox, rows, &asking),
            Share::read,
        )
        .await?;
    if shares.is_empty() {
        return Ok(None);
    }
    for share in shares {
        let Some(queue) = share.queue else { continue };
        if let Some(WaitingPull { buffer: ready, .. }) =
            asking.iter().find(|it| *it.buffer.queue == queue.name)
        {
            let claimed = (queue.first_seq..)
                .zip(queue.claimed)
                .filter_map(|(seq, index)| {
                    let number = share.stream_seq + 1 + i64::try_from(index).ok()?;
                    Some(taken(
                        store,
                        seq,
                        &rows.get(index)?.message,
                        number,
                        share.stored_at,
                    ))
                });
            enqueued.handed.push((Arc::clone(ready), claimed.collect()));
        }
        if queue.has_unclaimed {
            enqueued.waiting.push(queue.name);
        }
    }
    Ok(Some(enqueued))
}

/// Returns one row per queue that gets messages, or one row without a queue. If it returns no row, it has changed nothing.
fn move_statement(
    store: &SeaOrm,
    outbox: &Table,
    rows: &[&EncodedRow],
    asking: &[WaitingPull],
) -> Statement {
    let dialect = store.dialect();
    let tables = store.tables();
    let (row_values, mut values) = dialect.parameter_rows(&[
        Items::Numbers(rows.iter().map(|row| row.seq).collect()),
        Items::Ids(
            rows.iter()
                .map(|row| row.message.id.unwrap_or_default())
                .collect(),
        ),
        Items::Texts(rows.iter().map(|row| lines(&row.message.headers)).collect()),
        Items::Numbers((0..).take(rows.len()).collect()),
    ]);
    let (asking_values, more_values) = dialect.parameter_rows(&[
        Items::Texts(
            asking
                .iter()
                .map(|it| it.buffer.queue.to_string())
                .collect(),
        ),
        Items::Numbers(
            asking
                .iter()
                .map(|it| it.room.try_into().unwrap_or(i64::MAX))
                .collect(),
        ),
        Items::Numbers(
            asking
                .iter()
                .map(|it| duration_micros(it.buffer.ack_wait))
                .collect(),
        ),
    ]);
    values.extend(more_values);
    let sql = format!(
        "WITH input AS MATERIALIZED (
            SELECT a AS seq, b AS message_id, c AS headers, d AS row_index FROM {row_values}
        ), asking AS MATERIALIZED (
            SELECT a AS name, b AS room, c AS ack_wait FROM {asking_values}
        ), event AS MATERIALIZED (
            SELECT input.*, subject, payload FROM input, LATERAL (
                SELECT subject, payload FROM {outbox} WHERE seq = input.seq AND message_id = input.message_id LIMIT 1
            ) AS stored
        ), stream AS MATERIALIZED (
            SELECT last_seq AS stream_seq, {now} AS stored_at FROM {stream}
            WHERE singleton = 1 AND {SESSION_FITS} AND (SELECT count(*) FROM event) = (SELECT count(*) FROM input)
                AND (xmax = xmin OR xmax = '0') AND xmin = (SELECT xmin FROM {stream} WHERE singleton = 1)
            FOR UPDATE SKIP LOCKED
        ), message AS MATERIALIZED (
            SELECT event.*, stored_at, stream_seq + 1 + row_index AS number FROM stream, event
        ), deleted AS (
            DELETE FROM {outbox} WHERE seq = ANY(ARRAY(SELECT seq FROM message))
                AND seq BETWEEN (SELECT min(seq) FROM message) AND (SELECT max(seq) FROM message) RETURNING seq
        ), retained AS (
            INSERT INTO {stream_messages} (seq, {CONTENT}) SELECT number, {CONTENT} FROM message
        ), counted AS (
            UPDATE {stream} SET last_seq = (SELECT max(number) FROM message) WHERE singleton = 1 AND EXISTS (SELECT FROM message)
        ), route AS MATERIALIZED (
            SELECT name, array_agg(subject) AS wanted
            FROM {queues}, unnest(string_to_array(subjects, chr(10))) AS filter, (SELECT DISTINCT subject FROM message) AS used
            WHERE state = 'live' AND {MATCHES} GROUP BY name
        ), head AS MATERIALIZED (
            SELECT name, last_seq, delivered_seq FROM {queues} WHERE name = ANY(ARRAY(SELECT name FROM route)) ORDER BY name FOR UPDATE
        ), queued AS MATERIALIZED (
            SELECT name, own.*, last_seq + place AS queue_seq, ack_wait, delivered_seq = last_seq AND place <= COALESCE(room, 0) AS is_claimed
            FROM head JOIN route USING (name) LEFT JOIN asking USING (name), LATERAL (
                SELECT *, row_number() OVER (ORDER BY row_index) AS place FROM message WHERE subject = ANY(wanted)
            ) AS own
        ), copies AS (
            INSERT INTO {queue_messages} (queue, seq, origin_stream, origin_seq, {CONTENT})
            SELECT name, queue_seq, '{STREAM}', number, {CONTENT} FROM queued
        ), claims AS (
            INSERT INTO {claims} (queue, seq, state, deliveries, due_at)
            SELECT name, queue_seq, 'active', 1, {due_at} FROM queued WHERE is_claimed
        ), tally AS MATERIALIZED (
            SELECT name, min(queue_seq) AS first_seq, max(queue_seq) AS last_seq,
                count(*) FILTER (WHERE is_claimed) AS claimed, count(*) FILTER (WHERE NOT is_claimed) AS unclaimed,
                string_agg(row_index::text, ' ' ORDER BY row_index) FILTER (WHERE is_claimed) AS claimed_indexes
            FROM queued GROUP BY name
        ), advanced AS (
            UPDATE {queues} AS q SET last_seq = tally.last_seq, delivered_seq = delivered_seq + claimed FROM tally WHERE q.name = tally.name
        )
        SELECT tally.*, stream_seq, {stored_micros} AS stored_micros,
            CASE WHEN (SELECT count(*) FROM deleted) < (SELECT count(*) FROM message) THEN {ROW_WAS_DELETED} END
        FROM stream LEFT JOIN tally ON true",
        stream = tables.stream,
        stream_messages = tables.stream_message,
        queues = tables.queue,
        queue_messages = tables.queue_message,
        claims = tables.queue_claim,
        now = store.now(),
        due_at = dialect.add_micros(&store.now(), "ack_wait"),
        stored_micros = dialect.micros("stored_at"),
    );
    statement(store, &sql, values)
}
