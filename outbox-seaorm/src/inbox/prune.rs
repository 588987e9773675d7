//! Deletes old rows of the inbox and the attempt log, and all rows of a removed consumer.

use std::time::{Duration, SystemTime};

use outbox_core::{
    error::StoreError,
    store::{PruneCursor, PruneProgress},
};
use uuid::Uuid;

use super::{checkpoint::CHECKPOINT, outcome::InboxOutcome};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, InboxKey, padded, sql},
        id_pages::{LastPage, MAX_IDS, delete_in_pages},
        index_scan::unindexed,
        tables::{Table, Tables},
    },
};

const PRUNE: &str = "prune the inbox";
const FORGET: &str = "delete the rows of a removed consumer";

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
    column: &'static str,
    age: Duration,
    limit: u32,
    reached: Option<&PruneCursor>,
) -> Result<Vec<PruneCursor>, StoreError> {
    let Tables {
        inbox, dead_letter, ..
    } = store.tables();
    // The inbox remembers a message for as long as the message's dead letter exists.
    let not_dead = if table == inbox {
        sql!(
            "AND NOT EXISTS (SELECT 1 FROM {dead_letter} AS letter \
             WHERE letter.consumer = expired.consumer AND letter.fingerprint = expired.fingerprint)"
        )
    } else {
        Fragment::default()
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

/// Deletes the attempts and the position of a removed consumer.
pub(crate) async fn forget_consumer(store: &SeaOrm, consumer: &str) -> Result<(), StoreError> {
    forget_attempts(store, consumer).await?;
    let delete = sql!(
        "DELETE FROM {store.tables().loss} WHERE consumer = ${store.service.qualify(consumer)}"
    );
    store
        .execute(FORGET, store.statement(delete))
        .await
        .map(drop)
}

pub(crate) async fn forget_attempts(store: &SeaOrm, consumer: &str) -> Result<(), StoreError> {
    delete_rows(
        store,
        &store.tables().attempt,
        &store.service.qualify(consumer),
        &sql!("1 = 1"),
    )
    .await
}

/// Deletes the rows, the checkpoints, the cancellations and the versions of an inbox that no consumer has any more.
pub(crate) async fn forget_inbox(store: &SeaOrm, inbox: &str) -> Result<(), StoreError> {
    let tables = store.tables();
    let inbox = store.service.qualify(inbox);
    for table in [&tables.inbox, &tables.job] {
        delete_rows(store, table, &inbox, &sql!("1 = 1")).await?;
    }
    forget_versions(store, &inbox).await
}

/// Makes an inbox forget the messages that were handled since a time, or all of them with their versions. Messages that
/// were discarded, cancelled or replaced stay without an effect.
pub(crate) async fn forget_handled(
    store: &SeaOrm,
    inbox: &str,
    since: Option<SystemTime>,
) -> Result<(), StoreError> {
    let inbox = store.service.qualify(inbox);
    let is_handled = sql!(
        "discarded = {InboxOutcome::Handled} AND processed_at >= {store.timestamp(since.unwrap_or(SystemTime::UNIX_EPOCH))}"
    );
    delete_rows(
        store,
        &store.tables().inbox,
        &inbox,
        &unindexed(&is_handled),
    )
    .await?;
    // An unfinished job would skip the chunks whose results the operator removes.
    let delete = sql!(
        "DELETE FROM {store.tables().job} WHERE service = ${store.service.name().unwrap_or_default()} AND kind = '{CHECKPOINT}' \
         AND consumer = ${inbox} AND changed_at >= {store.timestamp(since.unwrap_or(SystemTime::UNIX_EPOCH))}"
    );
    store.execute(FORGET, store.statement(delete)).await?;
    match since {
        Some(_) => Ok(()),
        None => forget_versions(store, &inbox).await,
    }
}

async fn forget_versions(store: &SeaOrm, inbox: &str) -> Result<(), StoreError> {
    let delete = sql!("DELETE FROM {store.tables().version} WHERE consumer = ${inbox}");
    store
        .execute(FORGET, store.statement(delete))
        .await
        .map(drop)
}

/// Deletes the rows of `consumer` that meet `condition` from a table with the column `message_id`.
async fn delete_rows(
    store: &SeaOrm,
    table: &Table,
    consumer: &str,
    condition: &Fragment,
) -> Result<(), StoreError> {
    let select = |after: Option<Uuid>| {
        sql!(
            "SELECT message_id AS id FROM {table} WHERE consumer = ${consumer} AND message_id >= ${after.unwrap_or_default()} \
             AND {condition} ORDER BY message_id LIMIT {MAX_IDS}"
        )
    };
    let delete = |_, ids: &[Uuid]| {
        sql!(
            "DELETE FROM {table} WHERE message_id IN ({Fragment::list(padded(ids))}) AND consumer = ${consumer}"
        )
    };
    delete_in_pages(store, FORGET, LastPage::Empty, select, delete)
        .await
        .map(drop)
}
