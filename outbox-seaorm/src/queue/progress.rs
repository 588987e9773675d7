//! Counts the messages of a queue.

use std::time::Duration;

use outbox_core::{
    broker::{BrokerInfo, ConsumerBacklog, ConsumerProgress},
    error::StoreError,
    store::Backlog,
};
use sea_orm::DbErr;
use tokio::time::Instant;

use super::{
    chain_watermarks::{ChainWatermarks, SeenClaim},
    claims::{first_due, in_state},
    consumer_queue::Queue,
    queue_row::{self, QueueRow},
    watermark::{self, Watermark, low_seq},
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        rows::SqlRow,
    },
};

const COUNT: &str = "count the messages of a queue";

/// An ordered consumer reads its [`ChainWatermarks`] once this many messages have passed an unsettled one.
const CHAIN_WATERMARKS_AFTER: i64 = 100;

/// The counts of a queue. Claims are counted up to [`Backlog::COUNT_LIMIT`].
#[derive(Debug, Default)]
pub(crate) struct QueueProgress {
    pub(crate) backlog: ConsumerBacklog,
    redelivered: u64,
    /// The number of messages that wait for other messages of their key or tenant.
    pub(crate) blocked: u64,
    /// The number of the queue's first message. In an empty queue, it is the number that the next message will get.
    pub(crate) first_seq: i64,
    /// The age of the oldest message.
    pub(crate) oldest: Option<Duration>,
    /// The age of the oldest message that is not dead.
    oldest_not_dead: Option<Duration>,
    /// The `seq` of the queue's first message, if that message was delivered but has no claim, as after a manual
    /// `DELETE`. Without a repair, the message would never be delivered again.
    pub(crate) unclaimed_seq: Option<i64>,
    /// The stream's number after which the queue's backfill continues, if the queue has a backfill.
    copied_seq: Option<i64>,
    watermark_move: Option<WatermarkMove>,
    /// The number of messages that were claimed after the first one, if that message keeps the low watermark from rising.
    pinned: i64,
}

/// A change of the queue's low watermarks, the bounds below which queries skip deleted rows. A count computes the
/// change, and [`track`] writes it.
#[derive(Debug, Clone, Copy)]
struct WatermarkMove {
    from: Watermark,
    to: Watermark,
}

/// Returns the counts of a queue, as read later than the time `after`. All counts are zero if the queue does not exist.
///
/// The queue's row is read first, with one query for all queues of the service. If the row proves that the queue is
/// empty, no further statement runs.
pub(crate) async fn of(queue: &Queue, after: Instant) -> Result<QueueProgress, StoreError> {
    let shared = queue_row::read_shared(&queue.store, &queue.name, after, QueueRow::read).await?;
    match shared.row {
        None => Ok(QueueProgress::default()),
        Some(row) if row.is_drained() => Ok(QueueProgress {
            first_seq: row.low_seq,
            ..QueueProgress::default()
        }),
        Some(_) => count(queue).await,
    }
}

/// Counts the messages now, with a statement for this queue alone.
pub(crate) async fn count(queue: &Queue) -> Result<QueueProgress, StoreError> {
    let store = &queue.store;
    let sql = count_sql(queue);
    let counted = store.fetch_one(COUNT, watermark::query(queue, sql), read_counts);
    let progress = counted.await?.unwrap_or_default();
    match progress.copied_seq {
        Some(copied_seq) => with_backfill(queue, copied_seq, progress).await,
        None => Ok(progress),
    }
}

/// Returns the query for [`read_counts`].
fn count_sql(queue: &Queue) -> Fragment {
    let store = &queue.store;
    let limit = store.dialect().scan_limit(&sql!("{Backlog::COUNT_LIMIT}"));
    let messages = &store.tables().queue_message;
    let claims = &store.tables().queue_claim;
    let by_key = store.dialect().by_primary_key();
    let dead = in_state(queue, "dead");
    let own = sql!("queue = ${queue.name} AND seq >= {low_seq(queue)}");
    let low_due = store.micros("low_due_at");
    let read_at = store.now_micros();
    let earliest = store.micros("MIN(due_at)");
    let age = store.age("stored_at");
    // The `CASE` makes PostgreSQL expect that nearly no message is dead. It would otherwise check and sort all messages.
    sql!(
        "SELECT {queue_row::COLUMNS}, counts.*, {low_due} AS low_due, {read_at} AS read_at, \
         {first_due(queue)} AS next_due, \
         (SELECT MIN(seq) FROM {messages} WHERE {own}) AS first_seq, \
         (SELECT {age} FROM {messages} WHERE {own} ORDER BY seq LIMIT 1) AS oldest, \
         (SELECT {age} FROM {messages} AS message WHERE {own} AND CASE WHEN (\
            SELECT claim.seq FROM {claims} AS claim \
            WHERE claim.queue = message.queue AND claim.seq = message.seq AND claim.state = 'dead') IS NULL \
            THEN 1 END IS NOT NULL ORDER BY seq LIMIT 1) AS oldest_not_dead, \
         (SELECT COUNT(*) FROM (SELECT seq FROM {dead} {limit}) AS dead_claims) AS dead \
         FROM (\
           SELECT MIN(seq) AS first_claim, {earliest} AS first_due, \
           COUNT(CASE WHEN state = 'blocked' THEN 1 END) AS blocked, \
           COUNT(CASE WHEN deliveries = 0 OR state = 'blocked' THEN 1 END) AS undelivered, \
           COUNT(CASE WHEN state = 'active' AND deliveries > 0 THEN 1 END) AS unsettled, \
           COUNT(CASE WHEN state = 'active' AND deliveries > 1 THEN 1 END) AS redelivered \
           FROM (SELECT seq, state, deliveries, due_at FROM {claims}{by_key} WHERE {own} \
           ORDER BY seq {limit}) AS first_claims\
         ) AS counts CROSS JOIN {watermark::own_row(queue)}"
    )
}

fn read_counts(row: SqlRow<'_>) -> Result<QueueProgress, DbErr> {
    let queue = QueueRow::read(row)?;
    let first_message: Option<i64> = row.get("first_seq")?;
    let first_delivered = first_message.filter(|seq| *seq <= queue.delivered_seq);
    let first_seq = first_delivered.unwrap_or(queue.delivered_seq + 1);
    let first_claim: Option<i64> = row.get("first_claim")?;

    // `next_due` searches only from the watermark `low_due_at` on. `first_due` ignores that watermark, so it also finds
    // a claim that was committed after the watermark had passed its due time.
    let due_times: [Option<i64>; 2] = [row.get("first_due")?, row.get("next_due")?];
    let first_due = due_times.into_iter().flatten().min();
    let watermark = Watermark {
        seq: queue.low_seq,
        due_at: row.get("low_due")?,
    };
    let next_watermark = watermark.next(
        first_seq,
        queue.delivered_seq,
        first_due,
        row.get("read_at")?,
    );

    let mut backlog = ConsumerBacklog::default();
    backlog.pending = queue.unread().max(0).cast_unsigned() + row.get::<u64>("undelivered")?;
    backlog.ack_pending = row.get("unsettled")?;
    backlog.blocked_keys = row.get("dead")?;
    Ok(QueueProgress {
        backlog,
        redelivered: row.get("redelivered")?,
        blocked: row.get("blocked")?,
        first_seq,
        oldest: row.get("oldest")?,
        oldest_not_dead: row.get("oldest_not_dead")?,
        unclaimed_seq: first_delivered.filter(|seq| first_claim.is_none_or(|claim| *seq < claim)),
        copied_seq: queue.copied_seq(),
        pinned: if first_seq == queue.low_seq {
            queue.delivered_seq - first_seq
        } else {
            0
        },
        watermark_move: next_watermark.map(|to| WatermarkMove {
            from: watermark,
            to,
        }),
    })
}

/// Returns the counts as [`of`] does, and also moves the queue's watermarks. Only a subscription calls this function.
pub(crate) async fn track(queue: &Queue, after: Instant) -> Result<QueueProgress, StoreError> {
    let progress = of(queue, after).await?;
    let is_pinned = progress.pinned >= CHAIN_WATERMARKS_AFTER;
    // A message that has lost its claim is not settled, and a repair will claim it again.
    let has_all_claims = progress.unclaimed_seq.is_none();
    let chain_watermarks = if queue.order.is_some() && is_pinned && has_all_claims {
        read_chain_watermarks(queue).await?
    } else {
        ChainWatermarks::default()
    };
    *queue.chain_watermarks.lock() = chain_watermarks;
    if let Some(WatermarkMove { from, to }) = progress.watermark_move
        && let Err(error) = to.store(queue, from).await
    {
        tracing::debug!(queue = %queue.name, %error, "the low watermark stays until the next count");
    }
    Ok(progress)
}

/// Reads the first claims of a queue, in one snapshot with its `delivered_seq`.
async fn read_chain_watermarks(queue: &Queue) -> Result<ChainWatermarks, StoreError> {
    let store = &queue.store;
    let limit = store
        .dialect()
        .scan_limit(&sql!("{ChainWatermarks::MAX_CLAIMS}"));
    let sql = sql!(
        "SELECT seq, chain, (SELECT delivered_seq FROM {watermark::own_row(queue)}) AS delivered_seq \
         FROM {store.tables().queue_claim}{store.dialect().by_primary_key()} \
         WHERE queue = ${queue.name} AND seq >= {low_seq(queue)} ORDER BY seq {limit}"
    );
    let mut delivered_seq = 0;
    let claims = store.fetch(COUNT, watermark::query(queue, sql), |row| {
        delivered_seq = row.get("delivered_seq")?;
        Ok(SeenClaim {
            seq: row.get("seq")?,
            chain: row.get("chain")?,
        })
    });
    let claims = claims.await?;
    Ok(ChainWatermarks::new(&claims, delivered_seq))
}

/// Adds the stream's messages that the backfill has not reached. That count includes the messages of other subjects.
async fn with_backfill(
    queue: &Queue,
    copied_seq: i64,
    mut progress: QueueProgress,
) -> Result<QueueProgress, StoreError> {
    let store = &queue.store;
    let tables = store.tables();
    let age = store.age("stored_at");
    let sql = sql!(
        "SELECT (SELECT MAX(last_seq) FROM {tables.stream}) - seq + 1 AS uncopied, {age} AS age \
         FROM {tables.stream_message} \
         WHERE seq > ${copied_seq} ORDER BY seq LIMIT 1"
    );
    let rest = store.fetch_one(COUNT, store.statement(sql), |row| {
        Ok((row.get::<Option<u64>>("uncopied")?, row.get("age")?))
    });
    let (uncopied, age) = rest.await?.unwrap_or_default();
    progress.backlog.pending += uncopied.unwrap_or(0);
    progress.backlog.needs_backfill = true;
    progress.oldest = progress.oldest.max(age);
    progress.oldest_not_dead = progress.oldest_not_dead.max(age);
    Ok(progress)
}

/// Returns the progress of each consumer of the service whose queue has subjects.
pub(crate) async fn of_consumers(store: &SeaOrm) -> Result<Vec<ConsumerProgress>, StoreError> {
    let is_own = store.service.owns("service");
    let sql = sql!(
        "SELECT consumer, {queue_row::COLUMNS} FROM {store.tables().queue} WHERE subjects <> '' AND {is_own} ORDER BY name"
    );
    let queues = store.fetch(COUNT, store.statement(sql), |row| {
        Ok((row.get("consumer")?, QueueRow::read(row)?))
    });
    let mut consumers = Vec::new();
    let now = Instant::now();
    for (consumer, queue) in queues.await? {
        let counts = of(&Queue::named(store, queue.name), now).await?;
        let mut progress = ConsumerProgress::default();
        progress.name = consumer;
        progress.stream = BrokerInfo::database().kind;
        progress.subjects = queue.subjects;
        progress.pending = counts.backlog.pending;
        progress.ack_pending = counts.backlog.ack_pending;
        progress.redelivered = counts.redelivered;
        progress.oldest = counts.oldest_not_dead;
        progress.blocked_keys = counts.backlog.blocked_keys;
        consumers.push(progress);
    }
    Ok(consumers)
}
