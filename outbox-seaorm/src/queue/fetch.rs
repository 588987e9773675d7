//! Fetching the messages of a queue.

use std::{collections::HashMap, time::Duration};

use outbox_core::{broker::Pending, error::StoreError};
use sea_orm::Value;
use tokio::time::Instant;

use super::{
    claims::{Claim, DEAD, claims},
    consumer_queue::Queue,
    consumers::{self, locked},
    message::{self, Taken, WIDTH},
    ordering,
};
use crate::{
    SeaOrm,
    clock::{duration_micros, to_duration},
    rows,
    system_transaction::SystemTransaction,
};

const LOOK: &str = "look into a queue";
const FETCH: &str = "fetch the messages of a queue";
/// A process fetches at most one sixteenth of the waiting messages ahead, so that others get some as well.
const PART: i64 = 16;
/// Larger messages are not fetched ahead.
const SMALL: usize = 64 << 10;

/// What was in a queue.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) messages: Vec<Taken>,
    /// When they were claimed.
    pub(super) claimed: Instant,
    /// More messages waited.
    pub(super) more: bool,
    /// How long until the first message that is not settled is delivered again.
    pub(super) due_in: Option<Duration>,
}

/// What a queue has.
struct State {
    delivered: i64,
    waiting: i64,
    due_in: Option<Duration>,
}

/// Fetches up to `demand` messages, or up to `ahead` if many wait.
pub(super) async fn fetch(
    queue: &Queue,
    demand: usize,
    ahead: usize,
) -> Result<Fetched, StoreError> {
    let State {
        delivered,
        waiting,
        due_in,
    } = look(queue).await?;
    if waiting <= 0 && due_in.is_none_or(|due| !due.is_zero()) {
        return Ok(Fetched {
            messages: Vec::new(),
            claimed: Instant::now(),
            more: false,
            due_in,
        });
    }
    let number = |count| i64::try_from(count).unwrap_or(i64::MAX);
    let (demand, ahead) = (number(demand), number(ahead).min(waiting / PART));
    let limit = if ahead > demand && are_small(queue, delivered, ahead).await? {
        ahead
    } else {
        demand
    };
    let (messages, claimed) = take(queue, limit).await?;
    Ok(Fetched {
        messages,
        claimed,
        more: waiting > limit,
        due_in,
    })
}

async fn look(queue: &Queue) -> Result<State, StoreError> {
    let tables = queue.store.tables();
    let sql = format!(
        "SELECT delivered, q.stored - delivered, (SELECT MIN(due_at) FROM {} AS c WHERE c.consumer = q.name) - {} \
         FROM {} AS q WHERE name = ?",
        tables.queue_claim,
        queue.now(),
        tables.queue_consumer
    );
    let found = queue
        .store
        .query(
            LOOK,
            queue.store.sql(&sql, vec![queue.name.as_ref().into()]),
        )
        .await?;
    let number = |index| found.first().and_then(|row| rows::int(row, index));
    Ok(State {
        delivered: number(0).unwrap_or_default(),
        waiting: number(1).unwrap_or_default(),
        due_in: number(2).map(to_duration),
    })
}

/// How many messages of a queue wait, and how many are delivered and not settled.
pub(super) async fn pending(queue: &Queue) -> Result<Pending, StoreError> {
    let tables = queue.store.tables();
    let sql = format!(
        "SELECT q.stored - delivered, (SELECT COUNT(*) FROM {claims} AS c WHERE c.consumer = q.name), \
         (SELECT COUNT(*) FROM {claims} AS c WHERE c.consumer = q.name AND deliveries = 0), \
         (SELECT COUNT(*) FROM {claims} AS c WHERE c.consumer = q.name AND due_at = {DEAD}) FROM {} AS q WHERE name = ?",
        tables.queue_consumer,
        claims = tables.queue_claim,
    );
    let statement = queue.store.sql(&sql, vec![queue.name.as_ref().into()]);
    let found = queue.store.query(LOOK, statement).await?;
    let count = |index| {
        let count = found.first().and_then(|row| rows::int(row, index));
        u64::try_from(count.unwrap_or_default()).unwrap_or_default()
    };
    // Messages that wait for others of their key have a claim, and are not delivered.
    let blocked = count(2);
    Ok(Pending {
        waiting: count(0) + blocked,
        unsettled: count(1).saturating_sub(blocked),
        blocked_keys: count(3),
        paused_for: None,
    })
}

/// Takes up to `limit` messages: those that are due again first, then new ones.
async fn take(queue: &Queue, limit: i64) -> Result<(Vec<Taken>, Instant), StoreError> {
    let (store, name) = (&queue.store, queue.name.as_ref());
    let tables = store.tables();
    // If the database crashes and loses a claim, the message is delivered twice, and the inbox knows it.
    let tx = SystemTransaction::begin_volatile(store, FETCH).await?;
    let claimed = Instant::now();
    let _in_flight = store.inner.in_flight.clone();
    let skip = if locked(store).is_empty() {
        ""
    } else {
        " FOR UPDATE SKIP LOCKED"
    };
    let sql = format!(
        "SELECT seq, deliveries FROM {} WHERE consumer = ? AND due_at <= (SELECT {now}) ORDER BY due_at LIMIT ?{skip}",
        tables.queue_claim,
        now = queue.now()
    );
    let due = tx
        .query(store.sql(&sql, vec![name.into(), limit.into()]))
        .await?;
    let count = |row, index| rows::int(row, index).unwrap_or_default();
    let mut deliveries: HashMap<i64, i64> = due
        .iter()
        .map(|row| (count(row, 0), count(row, 1) + 1))
        .collect();
    if !deliveries.is_empty() {
        let seqs: Vec<_> = deliveries.keys().copied().collect();
        let (these, values) = queue.these(&seqs);
        let sql = format!(
            "UPDATE {} SET deliveries = deliveries + 1, due_at = {} + {} WHERE {these}",
            tables.queue_claim,
            queue.now(),
            duration_micros(queue.ack_wait)
        );
        tx.execute(store.sql(&sql, values)).await?;
    }
    let room = limit - i64::try_from(deliveries.len()).unwrap_or(i64::MAX);
    if room > 0 {
        let new = advance(queue, &tx, room).await?;
        deliveries.extend(new.into_iter().map(|seq| (seq, 1)));
    }
    tx.commit().await?;
    // Without locks, as the messages may be large.
    Ok((read(queue, &deliveries).await?, claimed))
}

/// Whether the next `count` messages after this number take little memory.
async fn are_small(queue: &Queue, delivered: i64, count: i64) -> Result<bool, StoreError> {
    // Numbers, and no join: PostgreSQL could read the whole queue to find them.
    let sql = format!(
        "SELECT COUNT(*) FROM {} WHERE consumer = ? AND seq BETWEEN ? AND ? AND LENGTH(payload) > {SMALL}",
        queue.store.tables().queue_message
    );
    let values = vec![
        queue.name.as_ref().into(),
        (delivered + 1).into(),
        (delivered + count).into(),
    ];
    let statement = queue.store.sql(&sql, values);
    let large = queue.store.query(FETCH, statement).await?;
    Ok(large.first().and_then(|row| rows::int(row, 0)) == Some(0))
}

/// Locks a consumer. Returns the numbers of its last message, and of the last one that was delivered.
pub(super) async fn counters(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    name: &str,
) -> Result<(i64, i64), StoreError> {
    let sql = format!(
        "SELECT q.stored, delivered FROM {} AS q WHERE name = ?{}",
        store.tables().queue_consumer,
        locked(store)
    );
    let found = tx.query(store.sql(&sql, vec![name.into()])).await?;
    let number = |index| found.first().and_then(|row| rows::int(row, index));
    Ok((number(0).unwrap_or_default(), number(1).unwrap_or_default()))
}

/// Claims up to `room` new messages, and returns the numbers of those that can be delivered.
async fn advance(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    room: i64,
) -> Result<Vec<i64>, StoreError> {
    let store = &queue.store;
    let (stored, delivered) = counters(store, tx, &queue.name).await?;
    let new = if queue.order.is_some() {
        ordering::advance(queue, tx, room, delivered, stored).await?
    } else {
        let last = stored.min(delivered.saturating_add(room));
        let free: Vec<_> = (delivered + 1..=last).collect();
        let claimed = free.iter().map(|seq| Claim::delivered(queue, *seq));
        ordering::Advance {
            last,
            claims: claims(store, &claimed.collect::<Vec<_>>()),
            free,
        }
    };
    if new.last > delivered {
        let mut statements = new.claims;
        statements.push(consumers::set(store, &[(&queue.name, stored, new.last)]));
        tx.execute_all(statements).await?;
    }
    Ok(new.free)
}

/// Reads messages by their numbers. A claim whose message is gone is deleted: the message was settled.
pub(super) async fn read(
    queue: &Queue,
    deliveries: &HashMap<i64, i64>,
) -> Result<Vec<Taken>, StoreError> {
    if deliveries.is_empty() {
        return Ok(Vec::new());
    }
    let (store, tables) = (&queue.store, queue.store.tables());
    let seqs: Vec<_> = deliveries.keys().copied().collect();
    let (these, values) = queue.these(&seqs);
    let sql = format!(
        "SELECT {}, seq FROM {} WHERE {these} ORDER BY seq",
        message::COLUMNS,
        tables.queue_message,
    );
    let found = store.query(FETCH, store.sql(&sql, values)).await?;
    let taken: Vec<Taken> = found
        .iter()
        .map(|row| {
            let seq = rows::int(row, WIDTH).unwrap_or_default();
            let deliveries = deliveries.get(&seq).copied().unwrap_or(1);
            (
                seq,
                deliveries.try_into().unwrap_or(1),
                message::read(row, 0),
                store.inner.in_flight.clone(),
            )
        })
        .collect();
    let gone = seqs
        .into_iter()
        .filter(|seq| taken.iter().all(|(taken, ..)| taken != seq));
    let gone: Vec<_> = gone.collect();
    if !gone.is_empty() {
        // The server that deletes them looks again: the one that was read from can be a replica that lags behind.
        let (claims, (these, values)) = (&tables.queue_claim, queue.these(&gone));
        let sql = format!(
            "DELETE FROM {claims} WHERE {these} AND NOT EXISTS (\
               SELECT 1 FROM {} AS m WHERE m.consumer = {claims}.consumer AND m.seq = {claims}.seq)",
            tables.queue_message
        );
        store.execute(FETCH, store.sql(&sql, values)).await?;
    }
    Ok(taken)
}

/// The age of the oldest message that is not settled.
pub(super) async fn oldest(store: &SeaOrm, queue: &str) -> Result<Option<Duration>, StoreError> {
    let tables = store.tables();
    let sql = format!(
        "SELECT {} * 1000 - stored_at FROM {} WHERE consumer = ? ORDER BY seq LIMIT 1",
        store.dialect().micros(&store.now()),
        tables.queue_message
    );
    let found = store
        .query(LOOK, store.sql(&sql, vec![Value::from(queue)]))
        .await?;
    Ok(found
        .first()
        .and_then(|row| rows::int(row, 0))
        .map(|nanos| to_duration(nanos / 1000)))
}
