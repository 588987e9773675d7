//! Deletes the old messages of the stream, except the [unread](super::unread) ones.

use std::time::Duration;

use outbox_core::error::StoreError;

use super::counter::{self, LockedStream};
use crate::{
    Clock, SeaOrm,
    db::{dialect::sql, system_transaction::SystemTransaction},
    queue::queue_row::{COLUMNS, QueueRow},
};

const PRUNE: &str = "delete old messages";
const PAGE: i64 = 1000;

/// Deletes the messages that are older than the retention, one page per transaction.
pub(crate) async fn delete_old(store: &SeaOrm) -> Result<(), StoreError> {
    // Nothing is deleted under a test's manual clock. A test can move that clock by days, and then still look at the
    // published messages.
    if matches!(store.clock, Clock::Manual(_)) {
        return Ok(());
    }
    delete_released(store).await?;
    let tables = store.tables();
    let age = store.age("stored_at");
    // Deleted rows stay in the index while a long transaction can still see them. The query skips them by starting at
    // `pruned_seq`.
    let select = |limit: i64| {
        sql!(
            "SELECT seq, {age} AS age FROM {tables.stream_message} \
             WHERE seq > COALESCE((SELECT pruned_seq FROM {tables.stream} WHERE singleton = 1), 0) ORDER BY seq LIMIT ${limit}"
        )
    };
    // The first page has only one row, which shows cheaply whether any message is old enough.
    let mut limit = 1;
    loop {
        let page = store
            .fetch(PRUNE, store.statement(select(limit)), |row| {
                Ok((row.get::<i64>("seq")?, row.get::<Duration>("age")?))
            })
            .await?;
        let expired = page
            .iter()
            .take_while(|(_, age)| *age > store.inner.message_retention);
        let Some((last_expired, _)) = expired.last() else {
            return Ok(());
        };
        let pruned_seq = delete_until(store, *last_expired).await?;
        // The loop ends with the first page that is not deleted completely. If it went on until no message had expired,
        // it would never end in a busy service.
        if page
            .last()
            .is_none_or(|(page_end, _)| *page_end != pruned_seq)
        {
            return Ok(());
        }
        limit = PAGE;
    }
}

/// Deletes the messages up to the number `last`, except those that a backfill still needs.
///
/// Returns the number up to which messages could be deleted.
async fn delete_until(store: &SeaOrm, last: i64) -> Result<i64, StoreError> {
    let tables = store.tables();
    let LockedStream { tx, counter } = counter::lock(store, PRUNE).await?;
    let last = last.min(backfilled_seq(&tx).await?);
    if last > counter.pruned_seq {
        let delete = sql!(
            "DELETE FROM {tables.stream_message} WHERE seq > ${counter.pruned_seq} AND seq <= ${last} \
             AND COALESCE(is_unread, 0) = 0"
        );
        let record = sql!("UPDATE {tables.stream} SET pruned_seq = ${last} WHERE singleton = 1");
        tx.execute_all(vec![store.statement(delete), store.statement(record)])
            .await?;
    }
    tx.commit().await?;
    Ok(last)
}

/// Deletes the messages that have outlived the retention as unread events, and are released now.
pub(crate) async fn delete_released(store: &SeaOrm) -> Result<(), StoreError> {
    let tables = store.tables();
    // By the primary key, MariaDB would pass all deleted rows that an old snapshot keeps.
    let by_unread = store.dialect().by_index(&tables.stream_message, "unread");
    let select = sql!(
        "SELECT MAX(seq) AS page_end FROM (SELECT seq FROM {tables.stream_message}{by_unread} WHERE is_unread = 0 \
         AND seq <= (SELECT pruned_seq FROM {tables.stream} WHERE singleton = 1) ORDER BY seq LIMIT {PAGE}) AS released"
    );
    loop {
        let found = store.fetch_one(PRUNE, store.statement(select.clone()), |row| {
            row.get::<Option<i64>>("page_end")
        });
        let Some(page_end) = found.await?.flatten() else {
            return Ok(());
        };
        let tx = counter::lock(store, PRUNE).await?.tx;
        let last = page_end.min(backfilled_seq(&tx).await?);
        let delete =
            sql!("DELETE FROM {tables.stream_message} WHERE is_unread = 0 AND seq <= ${last}");
        tx.execute(store.statement(delete)).await?;
        tx.commit().await?;
        if last < page_end {
            return Ok(());
        }
    }
}

/// Returns the number up to which no backfill needs the messages. `tx` has locked the stream.
async fn backfilled_seq(tx: &SystemTransaction<'_>) -> Result<i64, StoreError> {
    let sql = sql!("SELECT {COLUMNS} FROM {tx.db.tables().queue} WHERE state <> 'live'");
    let needed = tx.fetch(tx.db.statement(sql), |row| {
        Ok(QueueRow::read(row)?.copied_seq())
    });
    Ok(needed.await?.into_iter().flatten().fold(i64::MAX, i64::min))
}
