//! Claims and reads the next messages of a queue without order.
//!
//! The lock returns the queue's latest numbers, so the statement can claim messages that its snapshot does not show. A second
//! statement reads those, and the messages beyond [`RESULT_BYTES`].

use std::{collections::HashMap, time::Duration};

use outbox_core::error::StoreError;
use sea_orm::{DbErr, Statement};
use tokio::time::Instant;

use super::session::{NO_FLUSH, may_fit, statement};
use crate::{
    db::{clock::duration_micros, pools::SESSION_FITS, rows::Row},
    queue::{
        claims::first_due,
        consumer_queue::Queue,
        delivery::fetch::{Demand, FETCH, Fetched, PART, SMALL, read},
        message, replays,
    },
    state::stored::ClaimedMessage,
};

/// The server sends the result before it commits. So much fits into the buffers of the sockets, and a frozen client cannot make
/// the server wait with the queue's lock.
const RESULT_BYTES: usize = 48 << 10;
/// The bytes of a row in the result, without its subject, headers and payload.
const ROW_BYTES: usize = 200;

/// The columns that all rows of the result share.
struct Claimed {
    /// The claimed messages follow this number, up to `to_seq`.
    after_seq: i64,
    to_seq: i64,
    last_seq: i64,
    /// Messages waited before the lock. If this statement has not claimed them, another process has.
    had_unread: bool,
    due_in: Option<Duration>,
}

impl Claimed {
    fn read(row: Row<'_>) -> Result<Self, DbErr> {
        Ok(Self {
            after_seq: row.get("after_seq")?,
            to_seq: row.get("to_seq")?,
            last_seq: row.get("last_seq")?,
            had_unread: row.get::<u64>("unread")? > 0,
            due_in: row.get("due_in")?,
        })
    }
}

/// `None` if the queue has an order or a backfill, if a redelivery is due, if a subject is missing, or if the session does not fit.
pub(crate) async fn fetch(queue: &Queue, demand: Demand) -> Result<Option<Fetched>, StoreError> {
    let store = &queue.store;
    if !may_fit(store) || queue.order.is_some() {
        return Ok(None);
    }
    let in_flight = store.inner.in_flight.clone();
    let began = Instant::now();
    let mut messages = Vec::new();
    let claimed = store.fetch_one(FETCH, claim(queue, demand), |row| {
        if let Some(seq) = row.get::<Option<i64>>("seq")? {
            messages.push(ClaimedMessage {
                seq,
                deliveries: 1,
                stored: message::read(row)?,
                in_flight: in_flight.clone(),
            });
        }
        Claimed::read(row)
    });
    let Some(claimed) = claimed.await? else {
        return Ok(None);
    };
    replays::identify(store, &mut messages).await?;

    let is_unread = |seq: &i64| {
        messages
            .binary_search_by_key(seq, |message| message.seq)
            .is_err()
    };
    let unread = (claimed.after_seq + 1..=claimed.to_seq).filter(is_unread);
    let unread: HashMap<_, _> = unread.map(|seq| (seq, 1)).collect();
    messages.extend(read(queue, &unread).await?);

    let has_claims = claimed.due_in.is_some() || claimed.had_unread;
    Ok(Some(Fetched {
        messages,
        claimed: began,
        more: claimed.to_seq < claimed.last_seq,
        starved: false,
        due_in: claimed.due_in,
        settled_seq: (!has_claims).then_some(claimed.last_seq),
    }))
}

/// Returns one row per message that it reads, or one row without a message. If it returns no row, it has changed nothing.
fn claim(queue: &Queue, demand: Demand) -> Statement {
    let store = &queue.store;
    let tables = store.tables();
    let sql = format!(
        "WITH queue AS MATERIALIZED (
            SELECT name, delivered_seq, last_seq, {first_due} - {now} AS due_in FROM {queues}
            WHERE name = ? AND state = 'live' AND string_to_array(subjects, chr(10)) @> string_to_array(?, chr(10)) AND {SESSION_FITS}
        ), seen AS MATERIALIZED (
            SELECT *, ? AS asked, LEAST(?, (last_seq - delivered_seq) / {PART}) AS ahead FROM queue WHERE due_in IS NULL OR due_in > 0 OR ?
        ), demand AS MATERIALIZED (
            SELECT CASE WHEN ahead > asked AND (
                SELECT count(*) FROM {messages} AS m
                WHERE m.queue = name AND seq BETWEEN delivered_seq + 1 AND delivered_seq + ahead AND octet_length(payload) > {SMALL}
            ) = 0 THEN ahead ELSE asked END AS size FROM seen
        ), head AS MATERIALIZED (
            SELECT name, last_seq, delivered_seq AS after_seq, LEAST(last_seq, delivered_seq + (SELECT size FROM demand)) AS to_seq, {NO_FLUSH}
            FROM {queues} WHERE name = (SELECT name FROM seen) AND state = 'live' AND delivered_seq < last_seq FOR UPDATE
        ), advanced AS (
            UPDATE {queues} SET delivered_seq = (SELECT to_seq FROM head) WHERE name = (SELECT name FROM head)
        ), claims AS (
            INSERT INTO {claims} (queue, seq, state, deliveries, due_at)
            SELECT name, seq, 'active', 1, {due_at} FROM head, generate_series(after_seq + 1, to_seq) AS seq
        ), message AS (
            SELECT seq, {columns}, sum(octet_length(subject) + octet_length(headers) + octet_length(payload) + {ROW_BYTES}) OVER (ORDER BY seq) AS total
            FROM {messages}
            WHERE queue = (SELECT name FROM head) AND seq > (SELECT after_seq FROM head) AND seq <= (SELECT to_seq FROM head)
        )
        SELECT message.*, due_in, COALESCE(after_seq, seen.last_seq) AS after_seq, COALESCE(to_seq, seen.last_seq) AS to_seq,
            COALESCE(head.last_seq, seen.last_seq) AS last_seq, seen.last_seq - seen.delivered_seq AS unread
        FROM seen LEFT JOIN head ON true LEFT JOIN message ON total <= {RESULT_BYTES} ORDER BY seq",
        queues = tables.queue,
        messages = tables.queue_message,
        claims = tables.queue_claim,
        first_due = first_due(store),
        now = store.dialect().micros(&store.now()),
        due_at = store.later(),
        columns = message::columns(store),
    );
    let name = queue.name.as_ref();
    let number = |count: usize| i64::from(u32::try_from(count).unwrap_or(u32::MAX));
    let values = vec![
        name.into(),
        name.into(),
        name.into(),
        queue.subjects.join("\n").into(),
        number(demand.asked).into(),
        number(demand.ahead).into(),
        demand.new_only.into(),
        duration_micros(queue.ack_wait).into(),
    ];
    statement(store, &sql, values)
}
