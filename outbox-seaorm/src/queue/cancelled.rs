//! Removes cancelled messages from a queue.
//!
//! The consumer would need a transaction to drop each of them, and its next message would wait for a large cancelled backlog.

use std::collections::HashMap;

use outbox_core::error::StoreError;
use uuid::Uuid;

use super::{
    consumer_queue::Queue,
    message::LETTERS,
    queue_row::{self, QueueRow, QueueState},
};
use crate::db::{dialect::sql, system_transaction::SystemTransaction};

const REMOVE: &str = "remove cancelled messages from a queue";

/// Deletes those of the `cancelled` messages that were never delivered, and hold no slot. `cancelled` maps the number of
/// each message in the queue to its id. The consumer drops the others, and then releases their successors.
pub(crate) async fn remove(
    queue: &Queue,
    cancelled: &HashMap<i64, Uuid>,
) -> Result<(), StoreError> {
    let store = &queue.store;
    // The commit need not be durable, because the inbox also drops these messages.
    let tx = SystemTransaction::begin_volatile(store, REMOVE).await?;
    let row = queue_row::lock(&tx, &queue.name).await?;
    // A backfill numbers the unread messages anew.
    let Some(row) = row.filter(|row| row.state == QueueState::Live) else {
        tx.rollback().await;
        return Ok(());
    };
    let has_seq = queue.has_seq(&Vec::from_iter(cancelled.keys().copied()));

    // Only its consumer can settle the dead letter of a replay.
    let select = sql!(
        "SELECT seq, message_id FROM {store.tables().queue_message} WHERE {has_seq} AND origin_stream <> ${LETTERS}"
    );
    let stored = tx.fetch(store.statement(select), |row| {
        Ok((
            row.get::<i64>("seq")?,
            row.get::<Option<Uuid>>("message_id")?,
        ))
    });
    let stored = stored.await?;

    // A locked claim is being released by the settlement of its predecessor.
    let select = sql!(
        "SELECT seq FROM {store.tables().queue_claim}{store.dialect().by_primary_key()} \
         WHERE {has_seq} AND state = 'blocked' AND deliveries = 0{store.dialect().skip_locked()}"
    );
    let blocked: Vec<i64> = tx
        .fetch(store.statement(select), |row| row.get("seq"))
        .await?;

    let is_removable = |(seq, id): &(i64, Option<Uuid>)| {
        let is_waiting = *seq > row.delivered_seq || blocked.contains(seq);
        is_waiting && id.as_ref() == cancelled.get(seq)
    };
    let seqs = Vec::from_iter(stored.into_iter().filter(is_removable).map(|(seq, _)| seq));
    if !seqs.is_empty() {
        queue.delete(&tx, &seqs, None).await?;
    }
    skip_removed_in(queue, &tx, row).await?;
    tx.commit().await
}

/// Moves the queue's position to its next message. Each fetch would otherwise claim only a few numbers of removed messages.
pub(crate) async fn skip_removed(queue: &Queue) -> Result<(), StoreError> {
    let tx = SystemTransaction::begin_volatile(&queue.store, REMOVE).await?;
    if let Some(row) = queue_row::lock(&tx, &queue.name)
        .await?
        .filter(|row| row.state == QueueState::Live)
    {
        skip_removed_in(queue, &tx, row).await?;
    }
    tx.commit().await
}

async fn skip_removed_in(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    mut row: QueueRow,
) -> Result<(), StoreError> {
    let store = &queue.store;
    let select = sql!(
        "SELECT MIN(seq) AS next_seq FROM {store.tables().queue_message} WHERE queue = ${queue.name} AND seq > ${row.delivered_seq}"
    );
    let next = tx
        .fetch(store.statement(select), |row| {
            row.get::<Option<i64>>("next_seq")
        })
        .await?;
    let last_removed = next
        .into_iter()
        .flatten()
        .next()
        .map_or(row.last_seq, |seq| seq - 1);
    if last_removed > row.delivered_seq {
        row.delivered_seq = last_removed;
        tx.execute(row.update(store)).await?;
    }
    Ok(())
}
