//! Claims and reads the next messages of an unordered queue with one statement.
//!
//! The statement sees the messages as they were when it began, in its snapshot. But when it locks the queue's row,
//! PostgreSQL returns the row's latest version, whose `last_seq` can include messages that were committed later. The
//! statement can then claim such messages by their numbers, but cannot read them. A second statement reads them, and
//! also the messages that did not fit into [`RESULT_BYTES`].

use std::{collections::HashMap, time::Duration};

use outbox_core::{broker::DeliveryMode, error::StoreError};
use sea_orm::{DbErr, Statement};
use tokio::time::Instant;

use super::session::{NO_FLUSH, advance_queues, is_available, statement};
use crate::{
    db::{
        clock::Clock,
        dialect::{SESSION_FITS, sql},
        rows::SqlRow,
    },
    queue::{
        claims::first_due,
        consumer_queue::Queue,
        delivery::{
            fetch::{FetchOutcome, FetchRequest, MAX_PREFETCH_PAYLOAD, PREFETCH_DIVISOR},
            read::{FETCH, read_claimed},
        },
        message, replays,
    },
    state::stored::ClaimedMessage,
};

/// The largest size of the statement's result, in bytes. The server sends the result before it commits. This size fits
/// into the buffers of the sockets, so a frozen client cannot make the server wait while the server holds the queue's
/// lock.
const RESULT_BYTES: usize = 48 << 10;
/// The bytes of a row in the result, without its subject, headers and payload.
const ROW_BYTES: usize = 200;
/// The shortest real time for which a subscription waits for a claim that is not yet due on a manual clock.
const MANUAL_CLOCK_WAIT: Duration = Duration::from_secs(1);

/// The range that the statement has claimed, and the state of the queue. Each row of the result repeats these columns.
struct ClaimedRange {
    /// The claimed messages are those after this number, up to and including `to_seq`.
    after_seq: i64,
    to_seq: i64,
    last_seq: i64,
    /// The snapshot showed unread messages. They have claims now, either from this statement or from another process.
    had_unread: bool,
    due_in: Option<Duration>,
}

impl ClaimedRange {
    fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        Ok(Self {
            after_seq: row.get("after_seq")?,
            to_seq: row.get("to_seq")?,
            last_seq: row.get("last_seq")?,
            had_unread: row.get::<u64>("unread")? > 0,
            due_in: row.get("due_in")?,
        })
    }
}

/// Claims and reads the messages for `request`.
///
/// Returns `None` and changes nothing if the fetch needs the general path: the consumer has order or slots, the queue has a
/// backfill or lacks a subject, a redelivery is due, or the session lacks the settings that [`SESSION_FITS`] checks.
pub(crate) async fn fetch(
    queue: &Queue,
    request: FetchRequest,
) -> Result<Option<FetchOutcome>, StoreError> {
    let store = &queue.store;
    if !is_available(store) || queue.mode != DeliveryMode::Plain {
        return Ok(None);
    }
    let in_flight = store.inner.in_flight.clone();
    let began = Instant::now();
    let mut messages = Vec::new();
    let range = store.fetch_one(FETCH, fetch_statement(queue, request), |row| {
        if let Some(seq) = row.get::<Option<i64>>("seq")? {
            messages.push(ClaimedMessage {
                seq,
                deliveries: 1,
                stored: message::read(row)?,
                in_flight: in_flight.clone(),
                server: queue.store.known_server(),
                replaced_series: None,
            });
        }
        ClaimedRange::read(row)
    });
    let Some(range) = range.await? else {
        return Ok(None);
    };
    replays::identify(store, &mut messages).await?;

    let is_missing = |seq: &i64| {
        messages
            .binary_search_by_key(seq, |message| message.seq)
            .is_err()
    };
    let missing: HashMap<_, _> = (range.after_seq + 1..=range.to_seq)
        .filter(is_missing)
        .map(|seq| (seq, 1))
        .collect();
    messages.extend(read_claimed(queue, &missing).await?);

    let has_claims = range.due_in.is_some() || range.had_unread;
    Ok(Some(FetchOutcome {
        messages,
        claimed_at: began,
        has_more: range.to_seq < range.last_seq,
        starved_new: false,
        full_for: None,
        due_in: range.due_in.map(|due_in| real_wait(&store.clock, due_in)),
        settled_seq: (!has_claims).then_some(range.last_seq),
    }))
}

/// Returns the real time after which a claim needs a fetch, if the claim is due in `due_in` on `clock`.
///
/// A manual clock stands still, so a claim that is due soon would cause one fetch after another. Even an empty fetch
/// of this path counts as work in flight, and the test kit does not advance the clock during such work.
fn real_wait(clock: &Clock, due_in: Duration) -> Duration {
    match clock {
        Clock::Manual(_) if !due_in.is_zero() => due_in.max(MANUAL_CLOCK_WAIT),
        _ => due_in,
    }
}

/// Builds the statement of the fetch.
///
/// The statement returns one row per message that it reads, or one row without a message. If it returns no row, it has
/// changed nothing.
///
/// | CTE | purpose |
/// |---|---|
/// | `own_row` | reads the queue's row without a lock |
/// | `queue` | keeps that row if it is live, has all subjects, and [`SESSION_FITS`] holds |
/// | `seen` | drops that row if a redelivery should come first, and adds the demand and the limit for prefetching |
/// | `demand` | chooses the number of messages: the prefetch limit if all those messages are small, or else the demand |
/// | `head` | locks the queue's row if it has unread messages, and computes the range to claim from its latest version |
/// | `moved` | makes [`advance_queues`] move `delivered_seq` to the end of the range |
/// | `claims` | inserts one claim per number of the range |
/// | `message` | reads the messages of the range with a running total of their bytes, by which the result is cut |
fn fetch_statement(queue: &Queue, request: FetchRequest) -> Statement {
    let store = &queue.store;
    let tables = store.tables();
    let subjects = queue.subjects.join("\n");
    let number = |count: usize| i64::from(u32::try_from(count).unwrap_or(u32::MAX));
    let first_due = first_due(queue);
    let now = store.now_micros();
    let due_at = store.after(queue.ack_wait);
    let columns = message::columns(store);
    let sql = sql!(
        "WITH own_row AS MATERIALIZED (
            SELECT * FROM {tables.queue} WHERE name = ${queue.name}
        ), queue AS MATERIALIZED (
            SELECT name, delivered_seq, last_seq, {first_due} - {now} AS due_in FROM own_row
            WHERE state = 'live' AND string_to_array(subjects, chr(10)) @> string_to_array(${subjects}, chr(10))
                AND {SESSION_FITS}
        ), seen AS MATERIALIZED (
            SELECT *, ${number(request.demand)} AS asked,
                LEAST(${number(request.prefetch)}, (last_seq - delivered_seq) / {PREFETCH_DIVISOR}) AS ahead
            FROM queue WHERE due_in IS NULL OR due_in > 0 OR ${request.new_only}
        ), demand AS MATERIALIZED (
            SELECT CASE WHEN ahead > asked AND (
                SELECT count(*) FROM {tables.queue_message} AS unread
                WHERE unread.queue = name AND seq BETWEEN delivered_seq + 1 AND delivered_seq + ahead \
                    AND octet_length(payload) > {MAX_PREFETCH_PAYLOAD}
            ) = 0 THEN ahead ELSE asked END AS size FROM seen
        ), head AS MATERIALIZED (
            SELECT name, ctid AS version, last_seq, delivered_seq AS after_seq, \
                LEAST(last_seq, delivered_seq + (SELECT size FROM demand)) AS to_seq, {NO_FLUSH}
            FROM {tables.queue}
            WHERE name = (SELECT name FROM seen) AND state = 'live' AND delivered_seq < last_seq FOR UPDATE
        ), moved AS (
            SELECT name, version, last_seq, to_seq AS delivered_seq FROM head
        ), {advance_queues(store)}, claims AS (
            INSERT INTO {tables.queue_claim} (queue, seq, state, deliveries, due_at)
            SELECT name, seq, 'active', 1, {due_at} FROM head, generate_series(after_seq + 1, to_seq) AS seq
        ), message AS (
            SELECT seq, {columns}, \
                sum(octet_length(subject) + octet_length(headers) + octet_length(payload) + {ROW_BYTES}) \
                OVER (ORDER BY seq) AS total
            FROM {tables.queue_message}
            WHERE queue = (SELECT name FROM head) AND seq > (SELECT after_seq FROM head) AND seq <= (SELECT to_seq FROM head)
        )
        SELECT message.*, due_in, COALESCE(after_seq, seen.last_seq) AS after_seq, COALESCE(to_seq, seen.last_seq) AS to_seq,
            COALESCE(head.last_seq, seen.last_seq) AS last_seq, seen.last_seq - seen.delivered_seq AS unread
        FROM seen LEFT JOIN head ON true LEFT JOIN message ON total <= {RESULT_BYTES} ORDER BY seq"
    );
    statement(store, sql)
}
