//! Deletes old rows of the inbox and the attempt log, and all rows of a removed consumer.

use std::time::{Duration, SystemTime};

use outbox_core::{
    error::StoreError,
    store::{PruneCursor, PruneProgress},
};
use sea_orm::Value;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        clock::{duration_micros, time_micros},
        dialect::{InboxKey, binds, padded},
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
    let from = store.time_parameter();
    let until = store.dialect().add_micros(&store.statement_time(), "?");
    let Tables {
        inbox, dead_letter, ..
    } = store.tables();
    // The inbox remembers a message for as long as the message's dead letter exists.
    let not_dead = if table == inbox {
        format!(
            "AND NOT EXISTS (SELECT 1 FROM {dead_letter} AS d WHERE d.consumer = t.consumer AND d.fingerprint = t.fingerprint)"
        )
    } else {
        String::new()
    };
    let sql = format!(
        "SELECT message_id, consumer, {} AS written FROM {table} AS t WHERE {column} >= {from} AND {column} < {until} \
         AND ({column} > {from} OR (message_id, consumer) > (?, ?)) {not_dead} \
         ORDER BY {column}, message_id, consumer LIMIT ?",
        store.micros(column),
    );
    let start = PruneCursor {
        written_at: SystemTime::UNIX_EPOCH,
        message_id: Uuid::nil(),
        consumer: String::new(),
    };
    let after = reached.unwrap_or(&start);
    let after_micros = time_micros(after.written_at);
    let values = vec![
        after_micros.into(),
        (-duration_micros(age)).into(),
        after_micros.into(),
        after.message_id.into(),
        after.consumer.as_str().into(),
        i64::from(limit).into(),
    ];
    let page = store.fetch(PRUNE, store.sql(&sql, values), |row| {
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
    for table in [&tables.inbox, &tables.attempt] {
        deleted += delete_in_pages(store, table, &consumer).await?;
    }
    for table in [&tables.version, &tables.loss] {
        let sql = format!("DELETE FROM {table} WHERE consumer = ?");
        let done = store.execute(FORGET, store.sql(&sql, vec![consumer.as_str().into()]));
        deleted += done.await?.rows_affected();
    }
    Ok(deleted > 0)
}

/// Deletes the rows of `consumer` from a table with the column `message_id`, and returns their number.
async fn delete_in_pages(store: &SeaOrm, table: &Table, consumer: &str) -> Result<u64, StoreError> {
    let select = format!(
        "SELECT message_id AS id FROM {table} WHERE consumer = ? AND message_id >= ? ORDER BY message_id LIMIT {PAGE}"
    );
    let mut deleted = 0;
    let mut from = Uuid::nil();
    loop {
        let page = store.sql(&select, vec![consumer.into(), from.into()]);
        let ids: Vec<Uuid> = store.fetch(FORGET, page, |row| row.get("id")).await?;
        let Some(last) = ids.last() else {
            return Ok(deleted);
        };
        from = *last;
        let mut values: Vec<Value> = padded(&ids).map(|id| (*id).into()).collect();
        let sql = format!(
            "DELETE FROM {table} WHERE message_id IN ({}) AND consumer = ?",
            binds(values.len())
        );
        values.push(consumer.into());
        deleted += store
            .execute(FORGET, store.sql(&sql, values))
            .await?
            .rows_affected();
    }
}
