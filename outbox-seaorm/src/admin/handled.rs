//! When consumers have handled messages, as the inbox shows.

use std::time::Duration;

use outbox_core::{error::StoreError, store::Throughput};

use crate::SeaOrm;

const HANDLED: &str = "look for handled messages";

pub(super) async fn last(store: &SeaOrm, consumer: &str) -> Result<Option<Duration>, StoreError> {
    let sql = format!(
        "SELECT {} AS age FROM (\
           SELECT consumer, processed_at, discarded FROM {} ORDER BY processed_at DESC LIMIT 100000\
         ) AS latest WHERE consumer = ? AND discarded = 0 LIMIT 1",
        store.age("processed_at"),
        store.tables().inbox
    );
    let statement = store.sql(&sql, vec![store.service.qualify(consumer).into()]);
    store
        .fetch_one(HANDLED, statement, |row| row.get("age"))
        .await
}

pub(super) async fn by_minute(store: &SeaOrm) -> Result<Vec<Throughput>, StoreError> {
    const MINUTE: i64 = 60_000_000;
    let (dialect, now) = (store.dialect(), store.statement_time());
    // MySQL's division gives a decimal number, so whole minutes are found by the remainder.
    let sql = format!(
        "SELECT consumer, age - age % {MINUTE} AS ago, COUNT(*) AS count FROM (\
           SELECT consumer, discarded, {} - {} AS age FROM {} WHERE processed_at > {} ORDER BY processed_at DESC LIMIT {}\
         ) AS latest WHERE discarded = 0 GROUP BY 1, 2",
        dialect.micros(&now),
        dialect.micros("processed_at"),
        store.tables().inbox,
        dialect.later(&now, &(-60 * MINUTE).to_string()),
        Throughput::LIMIT,
    );
    let found = store.fetch(HANDLED, store.sql(&sql, vec![]), |row| {
        let consumer: String = row.get("consumer")?;
        let (ago, count) = (row.get::<Duration>("ago")?, row.get("count")?);
        Ok(store
            .service
            .unqualify(&consumer)
            .map(|consumer| Throughput {
                consumer: consumer.to_owned(),
                minutes_ago: u32::try_from(ago.as_secs() / 60).unwrap_or(u32::MAX),
                count,
            }))
    });
    Ok(found.await?.into_iter().flatten().collect())
}
