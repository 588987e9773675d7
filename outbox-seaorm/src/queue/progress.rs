//! Counts the messages of a queue.

use std::time::Duration;

use outbox_core::{
    broker::{BrokerInfo, ConsumerBacklog, ConsumerProgress},
    error::StoreError,
    store::Backlog,
};
use tokio::time::Instant;

use super::{
    claims::{first_due, in_state},
    consumer_queue::Queue,
    queue_row::{self, QueueRow},
    watermark::{Watermark, low_seq},
};
use crate::SeaOrm;

const COUNT: &str = "count the messages of a queue";

/// The counts of a queue. Claims are counted up to [`Backlog::COUNT_LIMIT`].
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) pending: ConsumerBacklog,
    redelivered: u64,
    /// Messages that wait for an earlier one of their key.
    pub(crate) blocked: u64,
    /// The number of the first message, or of the next one.
    pub(crate) first_seq: i64,
    /// The age of the oldest message, and of the oldest one that is not dead.
    pub(crate) oldest: Option<Duration>,
    oldest_not_dead: Option<Duration>,
    /// The number of the first message, if it was delivered and its claim was deleted by hand.
    pub(crate) unclaimed: Option<i64>,
    /// The present watermark and a better one.
    watermarks: Option<(Watermark, Watermark)>,
}

/// The counts at some time after `after`. All zeros if the queue does not exist.
pub(crate) async fn of(queue: &Queue, after: Instant) -> Result<Progress, StoreError> {
    match queue_row::shared(&queue.store, &queue.name, after, QueueRow::read)
        .await?
        .0
    {
        None => Ok(Progress::default()),
        Some(head) if head.is_drained() => Ok(Progress {
            first_seq: head.low_seq,
            ..Progress::default()
        }),
        Some(_) => count(queue).await,
    }
}

/// The present counts, with a statement for this queue alone.
pub(crate) async fn count(queue: &Queue) -> Result<Progress, StoreError> {
    let (store, limit) = (&queue.store, Backlog::COUNT_LIMIT);
    let (messages, claims) = (&store.tables().queue_message, &store.tables().queue_claim);
    let by_key = store.dialect().by_primary_key();
    let dead = in_state(store, "dead");
    let own = format!("queue = ? AND seq >= {}", low_seq(store));
    let sql = format!(
        "SELECT {}, c.*, {} AS low_due, {} AS read_at, \
         {} AS next_due, \
         (SELECT MIN(seq) FROM {messages} WHERE {own}) AS first_seq, \
         (SELECT {age} FROM {messages} WHERE {own} ORDER BY seq LIMIT 1) AS oldest, \
         (SELECT {age} FROM {messages} AS m WHERE {own} AND (\
            SELECT d.seq FROM {claims} AS d WHERE d.queue = m.queue AND d.seq = m.seq AND d.state = 'dead') IS NULL \
          ORDER BY seq LIMIT 1) AS oldest_not_dead, \
         (SELECT COUNT(*) FROM (SELECT seq FROM {dead} LIMIT {limit}) AS d) AS dead \
         FROM (\
           SELECT MIN(seq) AS first_claim, {} AS first_due, COUNT(CASE WHEN state = 'blocked' THEN 1 END) AS blocked, \
           COUNT(CASE WHEN deliveries = 0 THEN 1 END) AS undelivered, \
           COUNT(CASE WHEN state = 'active' AND deliveries > 0 THEN 1 END) AS unsettled, \
           COUNT(CASE WHEN state = 'active' AND deliveries > 1 THEN 1 END) AS redelivered \
           FROM (SELECT seq, state, deliveries, due_at FROM {claims}{by_key} WHERE {own} ORDER BY seq LIMIT {limit}) AS w\
         ) AS c CROSS JOIN {} AS q WHERE q.name = ?",
        queue_row::COLUMNS,
        store.micros("low_due_at"),
        store.dialect().micros(&store.now()),
        first_due(store),
        store.micros("MIN(due_at)"),
        store.tables().queue,
        age = store.age("stored_at"),
    );
    let values = vec![queue.name.as_ref().into(); sql.matches('?').count()];
    let found = store.fetch_one(COUNT, store.sql(&sql, values), |row| {
        let head = QueueRow::read(row)?;
        let first_delivered = row
            .get::<Option<i64>>("first_seq")?
            .filter(|seq| *seq <= head.delivered_seq);
        let first_claim: Option<i64> = row.get("first_claim")?;
        // `first_due` also finds a claim below the watermark, whose transaction has committed very late.
        let due: [Option<i64>; 2] = [row.get("first_due")?, row.get("next_due")?];
        let low = Watermark {
            seq: head.low_seq,
            due_at: row.get("low_due")?,
        };
        let first_seq = first_delivered.unwrap_or(head.delivered_seq + 1);
        let next = low.next(
            first_seq,
            head.delivered_seq,
            due.into_iter().flatten().min(),
            row.get("read_at")?,
        );
        let unread = (head.last_seq - head.delivered_seq).max(0).cast_unsigned();
        let mut backlog = ConsumerBacklog::default();
        backlog.pending = unread + row.get::<u64>("undelivered")?;
        backlog.ack_pending = row.get("unsettled")?;
        backlog.blocked_keys = row.get("dead")?;
        let progress = Progress {
            pending: backlog,
            redelivered: row.get("redelivered")?,
            blocked: row.get("blocked")?,
            first_seq,
            oldest: row.get("oldest")?,
            oldest_not_dead: row.get("oldest_not_dead")?,
            watermarks: next.map(|next| (low, next)),
            unclaimed: first_delivered.filter(|seq| first_claim.is_none_or(|claim| *seq < claim)),
        };
        Ok((head.copied_seq(), progress))
    });
    match found.await? {
        Some((None, progress)) => Ok(progress),
        Some((Some(copied_seq), progress)) => with_backfill(queue, copied_seq, progress).await,
        None => Ok(Progress::default()),
    }
}

/// As [`of`], for a subscription. Also moves the queue's watermarks.
pub(crate) async fn track(queue: &Queue, after: Instant) -> Result<Progress, StoreError> {
    let progress = of(queue, after).await?;
    if let Some((old, new)) = progress.watermarks
        && let Err(error) = new.store(queue, old).await
    {
        tracing::debug!(queue = %queue.name, %error, "the low watermark stays until the next count");
    }
    Ok(progress)
}

/// Adds the messages of the stream that are not copied yet. Their number includes those of other subjects.
async fn with_backfill(
    queue: &Queue,
    copied_seq: i64,
    mut progress: Progress,
) -> Result<Progress, StoreError> {
    let (store, tables) = (&queue.store, queue.store.tables());
    let sql = format!(
        "SELECT (SELECT MAX(last_seq) FROM {}) - seq + 1 AS uncopied, {} AS age FROM {} \
         WHERE seq > ? ORDER BY seq LIMIT 1",
        tables.stream,
        store.age("stored_at"),
        tables.stream_message,
    );
    let rest = store.fetch_one(COUNT, store.sql(&sql, vec![copied_seq.into()]), |row| {
        Ok((row.get::<Option<u64>>("uncopied")?, row.get("age")?))
    });
    let (uncopied, age) = rest.await?.unwrap_or_default();
    progress.pending.pending += uncopied.unwrap_or(0);
    progress.pending.needs_backfill = true;
    progress.oldest = progress.oldest.max(age);
    progress.oldest_not_dead = progress.oldest_not_dead.max(age);
    Ok(progress)
}

/// How far the service's consumers are.
pub(crate) async fn of_consumers(store: &SeaOrm) -> Result<Vec<ConsumerProgress>, StoreError> {
    let sql = format!(
        "SELECT consumer, {} FROM {} WHERE subjects <> '' AND {} ORDER BY name",
        queue_row::COLUMNS,
        store.tables().queue,
        store.service.owns("service")
    );
    let heads = store.fetch(COUNT, store.sql(&sql, vec![]), |row| {
        Ok((row.get("consumer")?, QueueRow::read(row)?))
    });
    let (mut consumers, now) = (Vec::new(), Instant::now());
    for (consumer, head) in heads.await? {
        let own = of(&Queue::named(store, head.name), now).await?;
        let mut progress = ConsumerProgress::default();
        progress.name = consumer;
        progress.stream = BrokerInfo::database().kind;
        progress.subjects = head.subjects;
        progress.pending = own.pending.pending;
        progress.ack_pending = own.pending.ack_pending;
        progress.redelivered = own.redelivered;
        progress.oldest = own.oldest_not_dead;
        progress.blocked_keys = own.pending.blocked_keys;
        consumers.push(progress);
    }
    Ok(consumers)
}
