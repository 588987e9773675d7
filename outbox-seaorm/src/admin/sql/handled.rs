//! Reads from the inbox how many messages the consumers have handled per minute, and when they last handled one.

use std::time::SystemTime;

use outbox_core::{error::StoreError, store::RuntimeStore};

use crate::{
    SeaOrm,
    db::{clock::time_micros, dialect::sql},
    inbox::outcome::InboxOutcome,
    state::handled_counts::BUCKET,
};

const HANDLED: &str = "look for handled messages";

/// Returns the throughput of the service's consumers in the last hour. `store` keeps the counts of earlier calls in
/// memory, so each call reads only the recent rows.
pub(crate) async fn by_minute(store: &SeaOrm) -> Result<Vec<Throughput>, StoreError> {
    let now = time_micros(store.current_time().await?);
    let since = store.inner.handled.lock().incomplete_since(now);
    let processed_at = store.micros_or_zero("processed_at");
    // The rows are counted per interval of `BUCKET` microseconds. Each time is rounded down by subtracting the
    // remainder. Dividing and multiplying would not round on MySQL, whose division gives a decimal number.
    let sql = sql!(
        "SELECT consumer, micros - micros % {BUCKET} AS bucket, COUNT(*) AS count FROM (\
           SELECT consumer, discarded, {processed_at} AS micros FROM {store.tables().inbox} \
           WHERE processed_at BETWEEN {store.time_at(since)} AND {store.time_at(now)} \
           ORDER BY processed_at DESC LIMIT {Throughput::LIMIT}\
         ) AS latest WHERE discarded = {InboxOutcome::Handled} GROUP BY 1, 2"
    );
    let statement = store.statement(sql);
    let counts = store
        .fetch(HANDLED, statement, |row| {
            let key = (row.get("consumer")?, row.get("bucket")?);
            Ok((key, row.get("count")?))
        })
        .await?;
    let minutes = store.inner.handled.lock().update(now, counts);
    let own = minutes.into_iter().filter_map(|((consumer, ago), count)| {
        Some(Throughput {
            consumer: store.service.unqualify(&consumer)?.to_owned(),
            minutes_ago: ago.try_into().ok()?,
            count,
        })
    });
    Ok(own.collect())
}

/// The number of messages that a consumer has handled within one minute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Throughput {
    /// The name of the consumer.
    pub(crate) consumer: String,
    /// The age of the minute, in whole minutes. 0 stands for the last sixty seconds.
    pub(crate) minutes_ago: u32,
    /// The number of messages.
    pub(crate) count: u64,
}

impl Throughput {
    /// The most inbox rows that one call of [`by_minute`] reads. The call reads the latest rows.
    pub(crate) const LIMIT: u64 = 100_000;
}

/// What the latest rows of the inbox show about one consumer.
#[derive(Debug, Default)]
pub(crate) struct LatestRows {
    /// The number of rows that were read, of all consumers.
    pub(crate) count: u64,
    /// The time of the oldest row that was read.
    pub(crate) oldest: Option<SystemTime>,
    /// The time of the latest message that the consumer has handled.
    pub(crate) last_handled: Option<SystemTime>,
}

/// Searches the latest `limit` rows of the inbox for messages that `consumer` has handled.
pub(crate) async fn latest_rows(
    store: &SeaOrm,
    consumer: &str,
    limit: u64,
) -> Result<LatestRows, StoreError> {
    let processed_at = store.micros_or_zero("processed_at");
    let sql = sql!(
        "SELECT COUNT(*) AS count, MIN(micros) AS oldest, \
         MAX(CASE WHEN consumer = ${store.service.qualify(consumer)} \
         AND discarded = {InboxOutcome::Handled} THEN micros END) AS last_handled FROM (\
           SELECT consumer, discarded, {processed_at} AS micros FROM {store.tables().inbox} \
           ORDER BY processed_at DESC LIMIT {limit}\
         ) AS latest"
    );
    let statement = store.statement(sql);
    let rows = store.fetch_one(HANDLED, statement, |row| {
        Ok(LatestRows {
            count: row.get("count")?,
            oldest: row.get("oldest")?,
            last_handled: row.get("last_handled")?,
        })
    });
    Ok(rows.await?.unwrap_or_default())
}
