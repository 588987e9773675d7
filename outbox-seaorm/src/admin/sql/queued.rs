//! Reads the oldest messages of the consumers' queues.

use outbox_core::{
    broker::{FoundMessage, MessageQuery, SearchResult},
    error::StoreError,
};
use sea_orm::Value;

use super::extent::has_more_rows;
use crate::{
    SeaOrm,
    db::dialect::Fragment,
    queue::{
        message, prefilter,
        queue_row::{self, QueueRow, QueueState},
    },
};

const READ: &str = "look for messages in the queues";
/// The most messages per queue that a search covers.
const SEARCHED: usize = 10_000;

/// Searches the queues of all consumers.
pub(crate) async fn find(
    store: &SeaOrm,
    wanted: &MessageQuery,
) -> Result<SearchResult<FoundMessage>, StoreError> {
    let prefilter = match wanted {
        // The key of another program's message need not be in a header, so each row is parsed.
        MessageQuery::Key(_) => prefilter::all(),
        _ => prefilter::of(wanted),
    };
    let mut result = SearchResult::default();
    for queue in filled_queues(store).await? {
        result.append(read(store, &queue, &prefilter, SEARCHED).await?);
    }
    result.messages.retain(|message| wanted.matches(message));
    Ok(result)
}

/// Lists up to `limit` messages per queue, of one consumer or of all.
pub(crate) async fn oldest(
    store: &SeaOrm,
    only: Option<&str>,
    limit: usize,
) -> Result<SearchResult<FoundMessage>, StoreError> {
    let mut result = SearchResult::default();
    for queue in filled_queues(store).await? {
        if only.is_none_or(|only| only == queue.consumer) {
            result.append(read(store, &queue, &prefilter::all(), limit).await?);
        }
    }
    Ok(result)
}

struct ConsumerQueue {
    consumer: String,
    row: QueueRow,
}

/// Lists the service's queues that can have messages.
async fn filled_queues(store: &SeaOrm) -> Result<Vec<ConsumerQueue>, StoreError> {
    let sql = format!(
        "SELECT consumer, {} FROM {} WHERE {} ORDER BY name",
        queue_row::COLUMNS,
        store.tables().queue,
        store.service.owns("service")
    );
    let queues = store.fetch(READ, store.sql(&sql, vec![]), |row| {
        Ok(ConsumerQueue {
            consumer: row.get("consumer")?,
            row: QueueRow::read(row)?,
        })
    });
    let mut queues = queues.await?;
    queues.retain(|queue| !queue.row.is_drained());
    Ok(queues)
}

/// Reads those of the queue's first `limit` messages that pass `prefilter`.
async fn read(
    store: &SeaOrm,
    ConsumerQueue { consumer, row }: &ConsumerQueue,
    prefilter: &Fragment,
    limit: usize,
) -> Result<SearchResult<FoundMessage>, StoreError> {
    let rows = format!(
        "{} WHERE queue = ? AND seq >= ?",
        store.tables().queue_message
    );
    let bounds: Vec<Value> = vec![row.name.clone().into(), row.low_seq.into()];
    let sql = format!(
        "SELECT * FROM (SELECT seq, {} FROM {rows} ORDER BY seq LIMIT {limit}) AS w WHERE {} ORDER BY seq",
        message::without_payload(&message::columns(store)),
        prefilter.sql
    );
    let values = [bounds.clone(), prefilter.values.clone()].concat();
    let found = store.fetch(READ, store.sql(&sql, values), message::describe);

    let mut result = SearchResult::default();
    for mut message in found.await?.into_iter().flatten() {
        message.waits_for.push(consumer.clone());
        result.messages.push(message);
    }
    if has_more_rows(store, &rows, bounds, limit).await? {
        result.gaps.push(format!(
            "only the oldest {limit} messages in the queue of consumer `{consumer}` were searched"
        ));
    }
    if row.state != QueueState::Live {
        result.gaps.push(format!(
            "consumer `{consumer}` still copies older messages into its queue"
        ));
    }
    Ok(result)
}
