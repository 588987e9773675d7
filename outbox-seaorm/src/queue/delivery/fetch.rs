//! Fetching the messages of a queue.

use std::{collections::HashMap, time::Duration};

use outbox_core::error::{StoreError, StoreErrorKind};
use tokio::time::Instant;

use super::ordering;
use crate::{
    db::{
        clock::{duration_micros, to_duration},
        error::refused,
        system_transaction::SystemTransaction,
    },
    queue::{
        claims::{Claim, claims, first_due, in_state},
        consumer_queue::Queue,
        message,
        queue_row::{self, QueueRow, QueueState},
        replays,
        stream::backfill,
        watermark::low_due_at,
    },
    state::stored::ClaimedMessage,
};

const LOOK: &str = "look into a queue";
pub(super) const FETCH: &str = "fetch the messages of a queue";
/// A process fetches at most one sixteenth of the waiting messages ahead, so that others get some as well.
pub(super) const PART: i64 = 16;
/// Larger messages are not fetched ahead.
pub(super) const SMALL: usize = 64 << 10;

/// The messages that a subscription wants.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    pub(super) asked: usize,
    /// It takes up to so many if many wait.
    pub(super) ahead: usize,
    /// Redeliveries go first, unless this is set.
    pub(super) new_only: bool,
}

/// The result of a fetch.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) messages: Vec<ClaimedMessage>,
    /// When they were claimed.
    pub(crate) claimed: Instant,
    /// More messages waited.
    pub(crate) more: bool,
    /// New messages waited, and only redeliveries were fetched.
    pub(crate) starved: bool,
    /// How long until the first message that is not settled is delivered again.
    pub(crate) due_in: Option<Duration>,
    /// The queue's last number, if no message waits and none will be delivered again.
    pub(crate) settled_seq: Option<i64>,
}

/// Fetches with a transaction.
pub(super) async fn fetch(queue: &Queue, demand: Demand) -> Result<Fetched, StoreError> {
    let Demand {
        asked,
        ahead,
        new_only,
    } = demand;
    let (mut head, mut due_in) = look(queue).await?;
    if head.state == QueueState::Rewinding
        || head.state == QueueState::Backfilling
            && head.last_seq - head.delivered_seq < backfill::PAGE
    {
        backfill::step(&queue.store, &queue.name).await?;
        (head, due_in) = look(queue).await?;
    }
    let (delivered, waiting) = (head.delivered_seq, head.last_seq - head.delivered_seq);
    let is_backfilling = head.state != QueueState::Live;
    let is_due = due_in.is_some_and(|due| due.is_zero());
    if waiting <= 0 && !is_due {
        // An operator can release a blocked message of an ordered queue.
        let is_settled = head.is_drained() || due_in.is_none() && queue.order.is_none();
        return Ok(Fetched {
            messages: Vec::new(),
            claimed: Instant::now(),
            more: is_backfilling,
            starved: false,
            due_in,
            settled_seq: is_settled.then_some(head.last_seq),
        });
    }
    let number = |count| i64::try_from(count).unwrap_or(i64::MAX);
    let asked = number(asked);
    let ahead = number(ahead).min(waiting / PART);
    let limit = if ahead > asked && are_small(queue, delivered, ahead).await? {
        ahead
    } else {
        asked
    };
    let redeliveries = if is_due && !new_only { limit } else { 0 };
    let (messages, claimed) = take(queue, limit, redeliveries, waiting > 0).await?;
    let has_new = messages.iter().any(ClaimedMessage::is_first_delivery);
    Ok(Fetched {
        starved: waiting > 0 && !messages.is_empty() && !has_new,
        messages,
        claimed,
        more: waiting > limit || waiting > 0 && !has_new || is_backfilling,
        due_in,
        settled_seq: None,
    })
}

/// Reads the queue's row, and how long it is until a claim is due.
async fn look(queue: &Queue) -> Result<(QueueRow, Option<Duration>), StoreError> {
    let (store, tables) = (&queue.store, queue.store.tables());
    let sql = format!(
        "SELECT {}, {} AS read_at, {} AS first_due FROM {} WHERE name = ?",
        queue_row::COLUMNS,
        store.dialect().micros(&store.now()),
        first_due(store),
        tables.queue
    );
    let name = queue.name.as_ref();
    let found = store.fetch_one(LOOK, store.sql(&sql, vec![name.into(); 3]), |row| {
        let (now, due) = (
            row.get::<i64>("read_at")?,
            row.get::<Option<i64>>("first_due")?,
        );
        Ok((QueueRow::read(row)?, due.map(|due| to_duration(due - now))))
    });
    let found = found
        .await?
        .filter(|(head, _)| head.has_all(&queue.subjects));
    // The runtime then subscribes again.
    found.ok_or_else(|| {
        let message =
            format!("the queue `{name}` or one of its subjects was removed, and is added again");
        refused(StoreErrorKind::Other, LOOK, message)
    })
}

/// Takes up to `limit` messages: up to `redeliveries` of those that are due again, then new ones.
async fn take(
    queue: &Queue,
    limit: i64,
    redeliveries: i64,
    has_unread: bool,
) -> Result<(Vec<ClaimedMessage>, Instant), StoreError> {
    let (store, name) = (&queue.store, queue.name.as_ref());
    // If the database crashes and loses a claim, the message is delivered twice, and the inbox knows it.
    let tx = SystemTransaction::begin_volatile(store, FETCH).await?;
    let _in_flight = store.inner.in_flight.clone();
    // Only new messages need the lock. Processes that waited for it with each released message of a key would take turns.
    let head = match redeliveries {
        0 => queue_row::lock(&tx, name).await?,
        _ if has_unread => queue_row::try_lock(&tx, name).await?,
        _ => None,
    };
    let claimed = Instant::now();
    let mut deliveries = match redeliveries {
        0 => HashMap::new(),
        _ => claim_due(queue, &tx, redeliveries).await?,
    };
    let room = limit - i64::try_from(deliveries.len()).unwrap_or(i64::MAX);
    if let Some(head) = head.filter(|head| room > 0 && head.state != QueueState::Rewinding) {
        let new = advance(queue, &tx, &head, room).await?;
        deliveries.extend(new.into_iter().map(|seq| (seq, 1)));
    }
    tx.commit().await?;
    // Without locks, as the messages may be large.
    Ok((read(queue, &deliveries).await?, claimed))
}

/// Claims up to `limit` messages that are due again. Returns their numbers and their counts of deliveries.
async fn claim_due(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    limit: i64,
) -> Result<HashMap<i64, i64>, StoreError> {
    let (store, name) = (&queue.store, queue.name.as_ref());
    let tables = store.tables();
    // A claim that is being settled is not waited for.
    let skip = store.dialect().skip_locked();
    let sql = format!(
        "SELECT seq, deliveries FROM {} AND due_at >= {} AND due_at <= {} \
         ORDER BY due_at LIMIT ?{skip}",
        in_state(store, "active"),
        low_due_at(store),
        store.statement_time()
    );
    let due = tx.fetch(
        store.sql(&sql, vec![name.into(), name.into(), limit.into()]),
        |row| Ok((row.get("seq")?, row.get::<i64>("deliveries")? + 1)),
    );
    let deliveries: HashMap<i64, i64> = due.await?.into_iter().collect();
    if !deliveries.is_empty() {
        let seqs: Vec<_> = deliveries.keys().copied().collect();
        let (these, values) = queue.these(&seqs);
        let sql = format!(
            "UPDATE {} SET deliveries = deliveries + 1, due_at = {} WHERE {these}",
            tables.queue_claim,
            store
                .dialect()
                .add_micros(&store.now(), &duration_micros(queue.ack_wait).to_string())
        );
        tx.execute(store.sql(&sql, values)).await?;
    }
    Ok(deliveries)
}

/// Whether the next `count` messages after this number take little memory.
async fn are_small(queue: &Queue, delivered: i64, count: i64) -> Result<bool, StoreError> {
    // Numbers, and no join: PostgreSQL could read the whole queue to find them.
    let sql = format!(
        "SELECT COUNT(*) AS large FROM {} WHERE queue = ? AND seq BETWEEN ? AND ? AND LENGTH(payload) > {SMALL}",
        queue.store.tables().queue_message
    );
    let values = vec![
        queue.name.as_ref().into(),
        (delivered + 1).into(),
        (delivered + count).into(),
    ];
    let statement = queue.store.sql(&sql, values);
    let large = queue
        .store
        .fetch_one(FETCH, statement, |row| row.get::<u64>("large"));
    Ok(large.await? == Some(0))
}

/// Claims up to `room` new messages, and returns the numbers of those that can be delivered.
async fn advance(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    head: &QueueRow,
    room: i64,
) -> Result<Vec<i64>, StoreError> {
    let store = &queue.store;
    let (stored, delivered) = (head.last_seq, head.delivered_seq);
    let new = if queue.order.is_some() {
        ordering::advance(queue, tx, room, delivered, stored).await?
    } else {
        let last = stored.min(delivered.saturating_add(room));
        let free: Vec<_> = (delivered + 1..=last).collect();
        let claimed = free
            .iter()
            .map(|seq| Claim::delivered(&queue.name, *seq, queue.ack_wait));
        ordering::Advance {
            last,
            claims: claims(store, &claimed.collect::<Vec<_>>()),
            free,
        }
    };
    if new.last > delivered {
        let mut statements = new.claims;
        statements.push(queue_row::set_numbers(
            store,
            &[(&queue.name, stored, new.last)],
        ));
        tx.execute_all(statements).await?;
    }
    Ok(new.free)
}

/// Reads messages by their numbers. A claim whose message is gone is deleted: the message was settled.
pub(crate) async fn read(
    queue: &Queue,
    deliveries: &HashMap<i64, i64>,
) -> Result<Vec<ClaimedMessage>, StoreError> {
    if deliveries.is_empty() {
        return Ok(Vec::new());
    }
    let (store, tables) = (&queue.store, queue.store.tables());
    let seqs: Vec<_> = deliveries.keys().copied().collect();
    let (these, values) = queue.these(&seqs);
    let sql = format!(
        "SELECT {}, seq FROM {} WHERE {these} ORDER BY seq",
        message::columns(store),
        tables.queue_message,
    );
    let taken = store.fetch(FETCH, store.sql(&sql, values), |row| {
        let seq = row.get("seq")?;
        let deliveries = deliveries.get(&seq).copied().unwrap_or(1);
        Ok(ClaimedMessage {
            seq,
            deliveries: deliveries.try_into().unwrap_or(1),
            stored: queue.with_key(message::read(row)?),
            in_flight: store.inner.in_flight.clone(),
        })
    });
    let mut taken: Vec<ClaimedMessage> = taken.await?;
    replays::identify(store, &mut taken).await?;
    let gone = seqs
        .into_iter()
        .filter(|seq| taken.iter().all(|message| message.seq != *seq));
    let gone: Vec<_> = gone.collect();
    if !gone.is_empty() {
        // The server that deletes them looks again: the one that was read from can be a replica that lags behind.
        let (claims, (these, values)) = (&tables.queue_claim, queue.these(&gone));
        let sql = format!(
            "DELETE FROM {claims} WHERE {these} AND NOT EXISTS (\
               SELECT 1 FROM {} AS m WHERE m.queue = {claims}.queue AND m.seq = {claims}.seq)",
            tables.queue_message
        );
        store.execute(FETCH, store.sql(&sql, values)).await?;
    }
    Ok(taken)
}
