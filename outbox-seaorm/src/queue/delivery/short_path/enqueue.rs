//! Moves rows from the outbox into the stream and the queues, and claims messages for the subscriptions of this process.
//!
//! One statement does all of that. It reads the queues' subjects from its snapshot, which shows the database as it was
//! when the statement began. If the subjects changed after that, messages would go into the wrong queues. Each
//! transaction that changes subjects first calls [`counter::lock`](crate::queue::stream::counter::lock), which locks
//! the row of `outbox_stream` and writes a new version of it. So the statement continues only if it can lock the very
//! version that its snapshot shows. Otherwise it does nothing, and the caller uses a transaction instead.
//!
//! In each version of a row, PostgreSQL's column `xmin` names the transaction that wrote the version. `xmax` names the
//! last transaction that locked or replaced the version, and is zero if there was none. A change that was committed
//! before the snapshot is harmless, because the snapshot shows it. Any other transaction takes the lock at one of
//! three moments, and the CTE `stream` detects each:
//!
//! - Before the statement reads the row: `xmax` is then neither zero nor equal to `xmin`, and the condition fails.
//!   Equal values are accepted. They remain after one transaction has locked and then updated the row, as each earlier
//!   run of this statement has done.
//! - After that read, with a commit before the statement's own lock: PostgreSQL checks the condition again for the new
//!   version, whose `xmin` differs from the `xmin` in the snapshot.
//! - After that read, without a commit so far: `SKIP LOCKED` skips the row instead of waiting for it.

use std::{sync::Arc, time::SystemTime};

use outbox_core::{error::StoreError, store::EncodedRow};
use sea_orm::{DbErr, Statement};
use tokio::time::Instant;

use super::session::{advance_queues, is_available, statement};
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Items, SESSION_FITS, sql},
        rows::SqlRow,
        tables::Table,
    },
    queue::{
        enqueue::{Enqueued, HandOver, claimed_message},
        insert::ENQUEUE,
        message::{CONTENT, STREAM, lines},
        stream::unread,
    },
    state::subscriptions::WaitingPull,
};

/// The SQL form of [`subject::matches`](outbox_core::subject::matches), for the columns `filter` and `subject`.
///
/// The cheap `LIKE` rules out most filters before the exact comparison of tokens runs.
const MATCHES: &str = "subject LIKE translate(filter, '*>', '%%') ESCAPE '' AND (subject = filter OR NOT EXISTS (
    SELECT FROM unnest(string_to_array(filter, '.'), string_to_array(subject, '.')) AS pair(part, token)
    WHERE CASE WHEN part IS NULL THEN right(filter, 1) <> '>' ELSE token IS NULL OR part NOT IN ('*', '>', token) END))";

/// An expression that raises an error, and so rolls the statement back. It reads a setting that does not exist, and
/// PostgreSQL's error quotes the setting's name.
const ROW_WAS_DELETED: &str =
    "current_setting('outbox: another relay has deleted a row meanwhile')";

/// A row of the statement's result.
struct EnqueueResult {
    /// The stream's `last_seq` before the statement. The new messages have the numbers after it.
    stream_seq: i64,
    stored_at: SystemTime,
    /// The queue that this row reports on. It is `None` if no queue wants any of the messages.
    queue: Option<QueueShare>,
}

/// The new messages of one queue.
struct QueueShare {
    name: String,
    first_seq: i64,
    /// The messages that are claimed for this process, as indexes into the `rows` of [`move_rows`]. In the queue, those
    /// messages have the numbers from `first_seq` on.
    claimed_indexes: Vec<usize>,
    has_unclaimed: bool,
}

impl EnqueueResult {
    fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        let queue = |name| {
            let claimed = row
                .get::<Option<String>>("claimed_indexes")?
                .unwrap_or_default();
            Ok::<_, DbErr>(QueueShare {
                name,
                first_seq: row.get("first_seq")?,
                claimed_indexes: claimed.split_whitespace().flat_map(str::parse).collect(),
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

/// Moves `rows` into the stream and the queues. The caller must call [`Enqueued::announce`] on the result, which hands
/// the messages to the subscriptions.
///
/// Returns `None` and changes nothing if a row is missing from the outbox, or if the session lacks the settings that
/// [`SESSION_FITS`] checks. The same holds if another transaction has locked or replaced the version of the stream's
/// row that the statement sees, because that transaction may change the subjects of a queue.
pub(crate) async fn move_rows(
    store: &SeaOrm,
    outbox: &Table,
    rows: &[&EncodedRow],
) -> Result<Option<Enqueued>, StoreError> {
    if !is_available(store) {
        return Ok(None);
    }
    // This token tells the test kit that work is in flight, until each claimed message has a token too.
    let _in_flight = store.inner.in_flight.clone();
    let pulls = store.inner.subscriptions.plain_waiting_pulls();
    let mut enqueued = Enqueued::new(Instant::now());
    let statement = move_statement(store, outbox, rows, &pulls);
    let results = store.fetch(ENQUEUE, statement, EnqueueResult::read).await?;
    if results.is_empty() {
        return Ok(None);
    }
    for result in results {
        let Some(queue) = result.queue else { continue };
        if let Some(pull) = pulls.iter().find(|pull| *pull.buffer.queue == queue.name) {
            let claimed =
                (queue.first_seq..)
                    .zip(queue.claimed_indexes)
                    .filter_map(|(seq, index)| {
                        let stream_seq = result.stream_seq + 1 + i64::try_from(index).ok()?;
                        let message = &rows.get(index)?.message;
                        Some(claimed_message(
                            store,
                            seq,
                            message,
                            stream_seq,
                            result.stored_at,
                        ))
                    });
            enqueued.hand_overs.push(HandOver {
                buffer: Arc::clone(&pull.buffer),
                messages: claimed.collect(),
            });
        }
        if queue.has_unclaimed {
            enqueued.queues_to_notify.push(queue.name);
        }
    }
    Ok(Some(enqueued))
}

/// Returns the columns of the CTE `input`: each outbox row's `seq`, message id, headers, and index in `rows`. The
/// source is empty if the message may go unread.
fn input_columns(rows: &[&EncodedRow]) -> [(&'static str, Items); 5] {
    let seqs = rows.iter().map(|row| row.seq);
    let ids = rows.iter().map(|row| row.message.id.unwrap_or_default());
    let headers = rows.iter().map(|row| lines(&row.message.headers));
    let sources = rows
        .iter()
        .map(|row| unread::source(&row.message).unwrap_or_default().to_owned());
    let indexes = (0..).take(rows.len());
    [
        ("seq", Items::Numbers(seqs.collect())),
        ("message_id", Items::Ids(ids.collect())),
        ("headers", Items::Texts(headers.collect())),
        ("source", Items::Texts(sources.collect())),
        ("row_index", Items::Numbers(indexes.collect())),
    ]
}

/// Returns the columns of the CTE `asking`: each waiting pull's queue, the number of messages that the pull still
/// accepts, and the ack wait in microseconds.
fn pull_columns(pulls: &[WaitingPull]) -> [(&'static str, Items); 3] {
    let queues = pulls.iter().map(|pull| pull.buffer.queue.to_string());
    let rooms = pulls
        .iter()
        .map(|pull| pull.room.try_into().unwrap_or(i64::MAX));
    let ack_waits = pulls
        .iter()
        .map(|pull| duration_micros(pull.buffer.ack_wait));
    [
        ("name", Items::Texts(queues.collect())),
        ("room", Items::Numbers(rooms.collect())),
        ("ack_wait", Items::Numbers(ack_waits.collect())),
    ]
}

/// Builds the statement that moves `rows` from the outbox into the stream and the queues. The statement also claims new
/// messages for `pulls`, the subscriptions of this process that wait for messages.
///
/// The statement returns one row per queue that gets messages, or one row without a queue. If it returns no row, it has
/// changed nothing. It fails if another relay has deleted one of the outbox rows after the snapshot.
///
/// | CTE | purpose |
/// |---|---|
/// | `input` | lists the outbox rows to move, each with its headers and its index in the batch |
/// | `asking` | lists the waiting pulls of this process, each with its queue, its room and its ack wait |
/// | `event` | adds the subject and the payload from the outbox, and drops a row that no longer exists there |
/// | `seen` | finds the snapshot's version of the stream's row. Its `ctid` saves later CTEs from passing old versions |
/// | `stream` | locks the stream's row. It is empty if any check fails, and then all later CTEs do nothing |
/// | `message` | gives each event its number in the stream |
/// | `deleted` | deletes the rows from the outbox |
/// | `counted` | advances the stream's `last_seq` |
/// | `used` | lists the subjects of the messages |
/// | `head` | locks the live queues that want a message, in the order of their names, and reads their latest numbers |
/// | `untaken` | lists the subjects that no queue wants, and that are not exempt |
/// | `retained` | inserts the messages into the stream, and marks the [unread] ones |
/// | `queued` | numbers the messages of each queue. It claims as many as a pull accepts, unless older ones are unread |
/// | `copies` | inserts the messages into the queues |
/// | `claims` | inserts the claims |
/// | `tally` | sums up the new and the claimed messages per queue, for `moved` and for the result |
/// | `moved` | gives [`advance_queues`] the new `last_seq` and `delivered_seq` of each queue |
fn move_statement(
    store: &SeaOrm,
    outbox: &Table,
    rows: &[&EncodedRow],
    pulls: &[WaitingPull],
) -> Statement {
    let dialect = store.dialect();
    let tables = store.tables();
    let input_rows = dialect.parameter_rows("batch", &input_columns(rows));
    let pull_rows = dialect.parameter_rows("pulls", &pull_columns(pulls));
    let due_at = store.later("ack_wait");
    let stored_micros = store.micros_or_zero("stored_at");
    let now = store.now();
    let sql = sql!(
        "WITH input AS MATERIALIZED (
            SELECT * FROM {input_rows}
        ), asking AS MATERIALIZED (
            SELECT * FROM {pull_rows}
        ), event AS MATERIALIZED (
            SELECT input.*, subject, payload FROM input, LATERAL (
                SELECT subject, payload FROM {outbox} WHERE seq = input.seq AND message_id = input.message_id LIMIT 1
            ) AS stored
        ), seen AS MATERIALIZED (
            SELECT ctid AS version, xmin AS writer FROM {tables.stream} WHERE singleton = 1
        ), stream AS MATERIALIZED (
            SELECT last_seq AS stream_seq, {now} AS stored_at, accepted_subjects, instance_subjects FROM {tables.stream}
            WHERE ctid = (SELECT version FROM seen) AND {SESSION_FITS}
                AND (SELECT count(*) FROM event) = (SELECT count(*) FROM input)
                AND (xmax = xmin OR xmax = '0') AND xmin = (SELECT writer FROM seen)
            FOR UPDATE SKIP LOCKED
        ), message AS MATERIALIZED (
            SELECT event.*, stored_at, stream_seq + 1 + row_index AS number FROM stream, event
        ), deleted AS (
            DELETE FROM {outbox} WHERE seq = ANY(ARRAY(SELECT seq FROM message))
                AND seq BETWEEN (SELECT min(seq) FROM message) AND (SELECT max(seq) FROM message) RETURNING seq
        ), counted AS (
            UPDATE {tables.stream} SET last_seq = (SELECT max(number) FROM message) \
                WHERE ctid = (SELECT version FROM seen) AND EXISTS (SELECT FROM message)
        ), used AS MATERIALIZED (
            SELECT DISTINCT subject FROM message
        ), head AS MATERIALIZED (
            SELECT name, queue.ctid AS version, last_seq, delivered_seq, wanted FROM {tables.queue} AS queue, LATERAL (
                SELECT array_agg(subject) AS wanted FROM unnest(string_to_array(subjects, chr(10))) AS filter, used
                WHERE {MATCHES}
            ) AS route
            WHERE state = 'live' AND wanted IS NOT NULL ORDER BY name FOR UPDATE OF queue
        ), untaken AS MATERIALIZED (
            SELECT subject FROM used WHERE NOT EXISTS (SELECT FROM head WHERE subject = ANY(wanted)) AND NOT EXISTS (
                SELECT FROM stream,
                    unnest(string_to_array(concat_ws(chr(10), accepted_subjects, instance_subjects), chr(10))) AS filter
                WHERE {MATCHES}
            )
        ), retained AS (
            INSERT INTO {tables.stream_message} (seq, {CONTENT}, is_unread, unread_source)
            SELECT number, {CONTENT}, CASE WHEN is_kept THEN 1 END, CASE WHEN is_kept THEN source END
            FROM (SELECT *, source <> '' AND subject IN (SELECT subject FROM untaken) AS is_kept FROM message) AS judged
        ), queued AS MATERIALIZED (
            SELECT name, own.*, last_seq + ordinal AS queue_seq, ack_wait, \
                delivered_seq = last_seq AND ordinal <= COALESCE(room, 0) AS is_claimed
            FROM head LEFT JOIN asking USING (name), LATERAL (
                SELECT *, row_number() OVER (ORDER BY row_index) AS ordinal FROM message WHERE subject = ANY(wanted)
            ) AS own
        ), copies AS (
            INSERT INTO {tables.queue_message} (queue, seq, origin_stream, origin_seq, {CONTENT})
            SELECT name, queue_seq, '{STREAM}', number, {CONTENT} FROM queued
        ), claims AS (
            INSERT INTO {tables.queue_claim} (queue, seq, state, deliveries, due_at)
            SELECT name, queue_seq, 'active', 1, {due_at} FROM queued WHERE is_claimed
        ), tally AS MATERIALIZED (
            SELECT name, min(queue_seq) AS first_seq, max(queue_seq) AS last_seq,
                count(*) FILTER (WHERE is_claimed) AS claimed, count(*) FILTER (WHERE NOT is_claimed) AS unclaimed,
                string_agg(row_index::text, ' ' ORDER BY row_index) FILTER (WHERE is_claimed) AS claimed_indexes
            FROM queued GROUP BY name
        ), moved AS (
            SELECT name, version, tally.last_seq, delivered_seq + claimed AS delivered_seq FROM head JOIN tally USING (name)
        ), {advance_queues(store)}
        SELECT tally.*, stream_seq, {stored_micros} AS stored_micros,
            CASE WHEN (SELECT count(*) FROM deleted) < (SELECT count(*) FROM message) THEN {ROW_WAS_DELETED} END
        FROM stream LEFT JOIN tally ON true"
    );
    statement(store, sql)
}
