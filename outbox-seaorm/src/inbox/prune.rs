//! Deletes old rows of the inbox and the attempt log, and all rows of a removed consumer.

use std::time::{Duration, SystemTime};

use outbox_core::{
    error::StoreError,
    store::{PruneCursor, PruneProgress},
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, InboxKey, padded, sql},
        tables::{Table, Tables},
    },
};

const PRUNE: &str = "prune the inbox";
const FORGET: &str = "delete the rows of a removed consumer";
/// The most rows of a removed consumer that one statement deletes.
const PAGE: usize = 512;

/// Reads up to `limit` rows older than `age` from the inbox, and as many from the attempt log. Deletes those that
/// belong to `consumers`. `pruned` remembers where the next call continues.
pub(super) async fn prune(
    store: &SeaOrm,
    consumers: &[String],
    age: Duration,
    limit: u32,
    pruned: &mut PruneProgress,
) -> Result<(), StoreError> {
    let Tables { inbox, attempt, .. } = store.tables();
    let consumers: Vec<_> = consumers
        .iter()
        .map(|name| store.service.qualify(name))
        .collect();
    let mut complete = true;
    for (table, column, reached) in [
        (inbox, "processed_at", &mut pruned.inbox),
        (attempt, "changed_at", &mut pruned.attempts),
    ] {
        let page = old_rows(store, table, column, age, limit, reached.as_ref()).await?;
        complete &= page.len() < limit as usize;
        let last = page.last().cloned();
        let own: Vec<_> = page
            .into_iter()
            .map(|row| InboxKey {
                message_id: row.message_id,
                consumer: row.consumer,
            })
            .filter(|key| consumers.contains(&key.consumer))
            .collect();
        if !own.is_empty() {
            let statement = store
                .dialect()
                .prune(table, column, &store.now(), age, &own);
            pruned.rows += store.execute(PRUNE, statement).await?.rows_affected();
        }
        if last.is_some() {
            *reached = last;
        }
    }
    pruned.complete = complete;
    Ok(())
}

/// Reads up to `limit` rows after `reached` that are older than `age`, the oldest first.
///
/// The rows are read without locks, and then deleted by their keys. A DELETE by time could also lock the first
/// row after the range, and so wait for the handler that has just written that row.
async fn old_rows(
    store: &SeaOrm,
    table: &Table,
    column: &str,
    age: Duration,
    limit: u32,
    reached: Option<&PruneCursor>,
) -> Result<Vec<PruneCursor>, StoreError> {
    let Tables {
        inbox, dead_letter, ..
    } = store.tables();
    // The inbox remembers a message for as long as the message's dead letter exists.
    let not_dead = if table == inbox {
        format!(
            "AND NOT EXISTS (SELECT 1 FROM {dead_letter} AS letter \
             WHERE letter.consumer = expired.consumer AND letter.fingerprint = expired.fingerprint)"
        )
    } else {
        String::new()
    };
    let start = PruneCursor {
        written_at: SystemTime::UNIX_EPOCH,
        message_id: Uuid::nil(),
        consumer: String::new(),
    };
    let after = reached.unwrap_or(&start);
    let from = store.timestamp(after.written_at);
    let select = sql!(
        "SELECT message_id, consumer, {store.micros(column)} AS written FROM {table} AS expired \
         WHERE {column} >= {from} AND {column} < {store.ago(age)} \
         AND ({column} > {from} OR (message_id, consumer) > (${after.message_id}, ${after.consumer})) {not_dead} \
         ORDER BY {column}, message_id, consumer LIMIT ${limit}"
    );
    let page = store.fetch(PRUNE, store.statement(select), |row| {
        Ok(PruneCursor {
            written_at: row.get("written")?,
            message_id: row.get("message_id")?,
            consumer: row.get("consumer")?,
        })
    });
    page.await
}

/// Deletes all rows of a consumer, a page at a time. Returns whether the consumer had any rows.
pub(crate) async fn forget(store: &SeaOrm, consumer: &str) -> Result<bool, StoreError> {
    let tables = store.tables();
    let consumer = store.service.qualify(consumer);
    let mut deleted = 0;
    for table in [&tables.inbox, &tables.attempt, &tables.job] {
        deleted += delete_in_pages(store, table, &consumer).await?;
    }
    for table in [&tables.version, &tables.loss] {
        let delete = sql!("DELETE FROM {table} WHERE consumer = ${consumer}");
        let done = store.execute(FORGET, store.statement(delete));
        deleted += done.await?.rows_affected();
    }
    Ok(deleted > 0)
}

/// Deletes the rows of `consumer` from a table with the column `message_id`, and returns their number.
async fn delete_in_pages(store: &SeaOrm, table: &Table, consumer: &str) -> Result<u64, StoreError> {
    let mut deleted = 0;
    let mut from = Uuid::nil();
    loop {
        let page = store.statement(sql!(
            "SELECT message_id AS id FROM {table} WHERE consumer = ${consumer} AND message_id >= ${from} \
             ORDER BY message_id LIMIT {PAGE}"
        ));
        let ids: Vec<Uuid> = store.fetch(FORGET, page, |row| row.get("id")).await?;
        let Some(last) = ids.last() else {
            return Ok(deleted);
        };
        from = *last;
        let delete = sql!(
            "DELETE FROM {table} WHERE message_id IN ({Fragment::list(padded(&ids))}) AND consumer = ${consumer}"
        );
        deleted += store
            .execute(FORGET, store.statement(delete))
            .await?
            .rows_affected();
    }
}
