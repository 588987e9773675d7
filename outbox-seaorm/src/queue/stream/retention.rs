//! Deletes the old messages of the stream.

use std::time::Duration;

use outbox_core::error::StoreError;

use super::counter;
use crate::{
    Clock, SeaOrm,
    queue::queue_row::{COLUMNS, QueueRow},
};

const PRUNE: &str = "delete old messages";
const PAGE: i64 = 1000;

pub(crate) async fn delete_old(store: &SeaOrm) -> Result<(), StoreError> {
    // A test can move its clock by days, and still wants to see what was published.
    if matches!(store.clock, Clock::Manual(_)) {
        return Ok(());
    }
    let tables = store.tables();
    // Deleted rows stay in the index while an old snapshot needs them. `pruned_seq` skips them.
    let select = format!(
        "SELECT seq, {} AS age FROM {} WHERE seq > COALESCE((SELECT pruned_seq FROM {} WHERE singleton = 1), 0) \
         ORDER BY seq LIMIT ?",
        store.age("stored_at"),
        tables.stream_message,
        tables.stream
    );
    // The first row shows whether there is anything to delete.
    let mut limit = 1;
    loop {
        let page = store.fetch(PRUNE, store.sql(&select, vec![limit.into()]), |row| {
            Ok((row.get::<i64>("seq")?, row.get::<Duration>("age")?))
        });
        let page = page.await?;
        let old = page
            .iter()
            .take_while(|(_, age)| *age > store.inner.message_retention);
        let Some((last, _)) = old.last() else {
            return Ok(());
        };
        // Otherwise a busy service would always have one more row.
        if Some(delete_until(store, *last).await?) != page.last().map(|(seq, _)| *seq) {
            return Ok(());
        }
        limit = PAGE;
    }
}

/// Deletes the messages up to `last`, except those that a backfill still needs. Returns the number that it has reached.
async fn delete_until(store: &SeaOrm, last: i64) -> Result<i64, StoreError> {
    let tables = store.tables();
    let (tx, stream) = counter::lock(store, PRUNE).await?;
    let sql = format!(
        "SELECT {COLUMNS} FROM {} WHERE state <> 'live'",
        tables.queue
    );
    let needed = tx.fetch(store.sql(&sql, vec![]), |row| {
        Ok(QueueRow::read(row)?.copied_seq())
    });
    let last = needed.await?.into_iter().flatten().fold(last, i64::min);
    if last > stream.pruned_seq {
        let delete = format!(
            "DELETE FROM {} WHERE seq > ? AND seq <= ?",
            tables.stream_message
        );
        let record = format!(
            "UPDATE {} SET pruned_seq = ? WHERE singleton = 1",
            tables.stream
        );
        tx.execute_all(vec![
            store.sql(&delete, vec![stream.pruned_seq.into(), last.into()]),
            store.sql(&record, vec![last.into()]),
        ])
        .await?;
    }
    tx.commit().await?;
    Ok(last)
}
