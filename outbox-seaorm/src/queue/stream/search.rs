//! Searches the stream for an operator.
//!
//! Ids, keys and causes have no index, so a search covers a limited range of the stream's numbers.

use std::{
    ops::RangeInclusive,
    time::{Duration, SystemTime},
};

use outbox_core::{
    broker::{FoundMessage, MessageQuery, SearchResult, StreamPosition, WireMessage},
    error::StoreError,
};

use crate::{
    SeaOrm,
    db::dialect::sql,
    queue::{
        message::{self, STREAM},
        prefilter,
    },
};

const FIND: &str = "look for messages in the stream";
/// The most messages that a search covers.
const SEARCHED: u64 = 100_000;
/// The most messages that a search returns.
const MAX_FOUND: u64 = 10_000;
/// A stream with fewer messages is searched completely.
const SHORT: u64 = 1000;
/// The assumed difference between the clocks of the publisher and the database.
const CLOCK_SKEW: Duration = Duration::from_secs(5);

/// Searches the messages that were stored after the query's id was created. Without such a time, and in a short stream,
/// searches the latest messages.
pub(crate) async fn find(
    store: &SeaOrm,
    wanted: &MessageQuery,
) -> Result<SearchResult<FoundMessage>, StoreError> {
    let mut result = SearchResult::default();
    let Some(kept) = kept_range(store).await? else {
        return Ok(result);
    };
    let last = *kept.end();
    let is_short = last - kept.start() < SHORT;
    let created_at = wanted.created_at().filter(|_| !is_short);
    let (first, order) = match created_at.and_then(|at| at.checked_sub(CLOCK_SKEW)) {
        Some(since) => (first_since(store, since, &kept).await?, "ASC"),
        None => (
            (last + 1).saturating_sub(SEARCHED).max(*kept.start()),
            "DESC",
        ),
    };
    let searched = first..=last.min(first + SEARCHED - 1);

    let may_match = prefilter::of(wanted);
    let sql = sql!(
        "SELECT {message::without_payload(message::stream_columns(store))} FROM {store.tables().stream_message} \
         WHERE {may_match} AND seq BETWEEN ${searched.start().cast_signed()} AND ${searched.end().cast_signed()} \
         ORDER BY seq {order} LIMIT {MAX_FOUND + 1}"
    );
    let rows = store
        .fetch(FIND, store.statement(sql), message::describe)
        .await?;
    if rows.len() as u64 > MAX_FOUND {
        let gap = format!("the search of stream `{STREAM}` has stopped after {MAX_FOUND} matches");
        result.gaps.push(gap);
    }
    let messages = rows.into_iter().flatten();
    result
        .messages
        .extend(messages.filter(|message| wanted.matches(message)));
    // Messages that were stored together have the same time, so only their numbers give their order.
    result
        .messages
        .sort_by_key(|message| message.origin.sequence);
    result.record_extent(STREAM, &kept, &[searched]);
    Ok(result)
}

/// Reads the message at `position`, with its payload. Returns `None` if this stream does not have it.
pub(crate) async fn load(
    store: &SeaOrm,
    position: &StreamPosition,
) -> Result<Option<WireMessage>, StoreError> {
    let select = sql!(
        "SELECT {message::stream_columns(store)} FROM {store.tables().stream_message} WHERE seq = ${position.sequence}"
    );
    let stored = store
        .fetch_one(FIND, store.statement(select), message::read)
        .await?;
    Ok(stored
        .filter(|stored| stored.origin == *position)
        .map(|stored| stored.message))
}

/// Returns the numbers of the stream's messages, or `None` if the stream is empty.
async fn kept_range(store: &SeaOrm) -> Result<Option<RangeInclusive<u64>>, StoreError> {
    let table = &store.tables().stream_message;
    // SQLite uses the index only for a query with a single aggregate.
    let sql = sql!(
        "SELECT (SELECT MIN(seq) FROM {table}) AS first_seq, (SELECT MAX(seq) FROM {table}) AS last_seq"
    );
    let bounds = store.fetch_one(FIND, store.statement(sql), |row| {
        let first: Option<u64> = row.get("first_seq")?;
        let last: Option<u64> = row.get("last_seq")?;
        Ok(first.zip(last))
    });
    Ok(bounds.await?.flatten().map(|(first, last)| first..=last))
}

/// Finds the number of the first message that was stored at `since` or later, by a binary search.
async fn first_since(
    store: &SeaOrm,
    since: SystemTime,
    kept: &RangeInclusive<u64>,
) -> Result<u64, StoreError> {
    let stored_micros = store.micros("stored_at");
    let first_from = |seq: u64| {
        sql!(
            "SELECT {stored_micros} AS stored_micros FROM {store.tables().stream_message} \
         WHERE seq >= ${seq.cast_signed()} ORDER BY seq LIMIT 1"
        )
    };
    let mut low = *kept.start();
    let mut high = kept.end() + 1;
    while low < high {
        let middle = low.midpoint(high);
        let stored_at = store.fetch_one(FIND, store.statement(first_from(middle)), |row| {
            row.get::<SystemTime>("stored_micros")
        });
        match stored_at.await? {
            Some(at) if at < since => low = middle + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}

/// Returns all messages of the stream, in their order.
#[cfg(feature = "testing")]
pub(crate) async fn all(store: &SeaOrm) -> Result<Vec<WireMessage>, StoreError> {
    let columns = message::stream_columns(store);
    let table = &store.tables().stream_message;
    let statement = store.statement(sql!("SELECT {columns} FROM {table} ORDER BY seq"));
    store
        .fetch("read what was published", statement, |row| {
            Ok(message::read(row)?.message)
        })
        .await
}
