//! When consumers have handled messages, as the inbox shows.

use outbox_core::{error::StoreError, store::RuntimeStore};

use crate::{SeaOrm, db::clock::time_micros, state::handled_counts::BUCKET};

const HANDLED: &str = "look for handled messages";

pub(crate) async fn by_minute(store: &SeaOrm) -> Result<Vec<Throughput>, StoreError> {
    let now = time_micros(store.current_time().await?);
    let since = store.inner.handled.lock().incomplete_since(now);
    // MySQL's division gives a decimal number, so the intervals are found by the remainder.
    let sql = format!(
        "SELECT consumer, micros - micros % {BUCKET} AS bucket, COUNT(*) AS count FROM (\
           SELECT consumer, discarded, {} AS micros FROM {} WHERE processed_at BETWEEN {time} AND {time} \
           ORDER BY processed_at DESC LIMIT {}\
         ) AS latest WHERE discarded = 0 GROUP BY 1, 2",
        store.dialect().micros("processed_at"),
        store.tables().inbox,
        Throughput::LIMIT,
        time = store.time_parameter(),
    );
    let statement = store.sql(&sql, vec![since.into(), now.into()]);
    let read = store.fetch(HANDLED, statement, |row| {
        Ok((
            (row.get("consumer")?, row.get("bucket")?),
            row.get("count")?,
        ))
    });
    let read = read.await?;
    let minutes = store.inner.handled.lock().update(now, read);
    let own = minutes.into_iter().filter_map(|((consumer, ago), count)| {
        Some(Throughput {
            consumer: store.service.unqualify(&consumer)?.to_owned(),
            minutes_ago: ago.try_into().ok()?,
            count,
        })
    });
    Ok(own.collect())
}

/// How many messages a consumer has handled within one minute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Throughput {
    /// The name of the consumer.
    pub(crate) consumer: String,
    /// How many whole minutes ago. 0 stands for the last sixty seconds.
    pub(crate) minutes_ago: u32,
    /// The number of messages.
    pub(crate) count: u64,
}

impl Throughput {
    /// One call reads at most so many messages, the latest ones.
    pub(crate) const LIMIT: u64 = 100_000;
}
