//! Reads the messages that wait in the consumers' queues.

use std::collections::HashMap;

use outbox_core::{
    broker::{FoundMessage, MessageQuery, SearchResult},
    error::StoreError,
};

use super::extent::has_more_rows;
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        page::message_size,
    },
    job::MessageState,
    queue::{
        consumer_queue::{MessageSize, Queue},
        message, prefilter,
        queue_row::{self, QueueRow, QueueState},
    },
    state::stored::StoredMessage,
};

const READ: &str = "look for messages in the queues";
/// The most messages per queue that a search covers.
const SEARCHED: usize = 100_000;
/// The most messages per queue in which a search finds a key that no header of outbox has.
const PARSED: usize = 10_000;
/// The most messages that one statement of a [visit] reads.
const PAGE: usize = 1000;

/// A message in the queue of a consumer.
pub(crate) struct QueuedMessage {
    /// The message's number in the queue.
    pub(crate) seq: i64,
    /// The message, which waits for the queue's consumer.
    pub(crate) message: FoundMessage,
    /// This is `Waiting` or `Blocked`.
    pub(crate) state: MessageState,
}

/// Searches the queues of all consumers.
pub(crate) async fn find(
    store: &SeaOrm,
    wanted: &MessageQuery,
) -> Result<SearchResult<QueuedMessage>, StoreError> {
    let by_header = prefilter::of(wanted);
    let mut result = SearchResult::default();
    for queue in filled_queues(store).await? {
        let oldest = queue.messages_from(store, queue.row.low_seq);
        let mut rows = queue.read(store, &oldest, SEARCHED, &by_header).await?;
        if let MessageQuery::Key(_) = wanted {
            // The key of another program's message need not be in a header, so these rows are parsed.
            rows.extend(
                queue
                    .read(store, &oldest, PARSED, &prefilter::all())
                    .await?,
            );
            rows.sort_by_key(|row| row.seq);
            rows.dedup_by_key(|row| row.seq);
        }
        let found = rows.into_iter().filter_map(|row| row.found);
        result
            .messages
            .extend(found.filter(|queued| wanted.matches(&queued.message)));
        result.gaps.extend(queue.gaps(store, SEARCHED).await?);
    }
    Ok(result)
}

/// Calls `visit` with the oldest `limit` messages per queue that meet `wanted`, of one consumer or of all. Returns the gaps of
/// that search.
pub(crate) async fn visit(
    store: &SeaOrm,
    only: Option<&str>,
    limit: usize,
    wanted: &Fragment,
    mut visit: impl FnMut(QueuedMessage) + Send,
) -> Result<Vec<String>, StoreError> {
    let mut gaps = Vec::new();
    for queue in filled_queues(store).await? {
        if only.is_some_and(|only| only != queue.consumer) {
            continue;
        }
        let mut from_seq = queue.row.low_seq;
        let mut left = limit;
        while left > 0 {
            let size = left.min(PAGE);
            let rest = sql!("{queue.messages_from(store, from_seq)} AND {wanted}");
            let page = queue.read(store, &rest, size, &prefilter::all()).await?;
            left = if page.len() < size { 0 } else { left - size };
            from_seq = page.last().map_or(from_seq, |last| last.seq + 1);
            page.into_iter()
                .filter_map(|row| row.found)
                .for_each(&mut visit);
        }
        gaps.extend(queue.gaps(store, limit).await?);
    }
    Ok(gaps)
}

/// Reads the messages `seqs` of a consumer's queue, with their payloads. A message that has left the queue is missing.
pub(crate) async fn load(
    store: &SeaOrm,
    consumer: &str,
    seqs: &[i64],
) -> Result<HashMap<i64, StoredMessage>, StoreError> {
    if seqs.is_empty() {
        return Ok(HashMap::new());
    }
    let has_seq = Queue::named(store, store.service.qualify(consumer)).has_seq(seqs);
    let select = sql!(
        "SELECT seq, {message::columns(store)} FROM {store.tables().queue_message} WHERE {has_seq}"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        Ok((row.get("seq")?, message::read(row)?))
    });
    Ok(rows.await?.into_iter().collect())
}

/// Reads the sizes of the messages `seqs` of a consumer's queue, by their numbers.
pub(crate) async fn sizes(
    store: &SeaOrm,
    consumer: &str,
    seqs: &[i64],
) -> Result<HashMap<i64, u64>, StoreError> {
    if seqs.is_empty() {
        return Ok(HashMap::new());
    }
    let queue = Queue::named(store, store.service.qualify(consumer));
    let select = queue.select_sizes(seqs, &message_size(store));
    let sizes = store.fetch(READ, select, MessageSize::read).await?;
    Ok(sizes
        .into_iter()
        .map(|size| (size.seq, size.bytes))
        .collect())
}

struct ConsumerQueue {
    consumer: String,
    row: QueueRow,
}

struct QueueMessageRow {
    seq: i64,
    /// This is `None` if the message's headers cannot be read.
    found: Option<QueuedMessage>,
}

/// Lists the service's queues that can have messages.
async fn filled_queues(store: &SeaOrm) -> Result<Vec<ConsumerQueue>, StoreError> {
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT consumer, {queue_row::COLUMNS} FROM {store.tables().queue} WHERE {is_own} ORDER BY name"
    );
    let queues = store.fetch(READ, store.statement(select), |row| {
        Ok(ConsumerQueue {
            consumer: row.get("consumer")?,
            row: QueueRow::read(row)?,
        })
    });
    let mut queues = queues.await?;
    queues.retain(|queue| !queue.row.is_drained());
    Ok(queues)
}

impl ConsumerQueue {
    /// Returns the SQL after `FROM` for the queue's messages from a number on.
    fn messages_from(&self, store: &SeaOrm, seq: i64) -> Fragment {
        sql!("{store.tables().queue_message} WHERE queue = ${self.row.name} AND seq >= ${seq}")
    }

    /// Reads those of the first `limit` of `messages` that pass `prefilter`. `messages` is the SQL after `FROM`.
    async fn read(
        &self,
        store: &SeaOrm,
        messages: &Fragment,
        limit: usize,
        prefilter: &Fragment,
    ) -> Result<Vec<QueueMessageRow>, StoreError> {
        let columns = message::without_payload(message::columns(store));
        let select = sql!(
            "SELECT w.*, (SELECT state FROM {store.tables().queue_claim} AS c WHERE c.queue = ${self.row.name} AND c.seq = w.seq) AS claim \
             FROM (SELECT seq, {columns} FROM {messages} ORDER BY seq LIMIT {limit}) AS w \
             WHERE {prefilter} ORDER BY seq"
        );
        let rows = store.fetch(READ, store.statement(select), |row| {
            let seq = row.get("seq")?;
            let state = MessageState::of_claim(row.get::<Option<String>>("claim")?.as_deref());
            let found = message::describe(row)?.map(|mut message| {
                message.waits_for.push(self.consumer.clone());
                QueuedMessage {
                    seq,
                    message,
                    state,
                }
            });
            Ok(QueueMessageRow { seq, found })
        });
        rows.await
    }

    /// Describes what a search of the oldest `limit` messages leaves out.
    async fn gaps(&self, store: &SeaOrm, limit: usize) -> Result<Vec<String>, StoreError> {
        let consumer = &self.consumer;
        let mut gaps = Vec::new();
        let rows = self.messages_from(store, self.row.low_seq);
        if has_more_rows(store, rows, limit).await? {
            gaps.push(format!(
                "only the oldest {limit} messages in the queue of consumer `{consumer}` were searched"
            ));
        }
        if self.row.state != QueueState::Live {
            gaps.push(format!(
                "consumer `{consumer}` still copies older messages into its queue"
            ));
        }
        Ok(gaps)
    }
}
