//! Chooses between two implementations for each of the three frequent steps of the broker in the database: moving
//! events from the outbox into the queues, fetching messages, and deleting settled messages. No other file makes this
//! choice.
//!
//! The [short path](super::short_path) is one statement of PostgreSQL. It either does the whole step, or changes
//! nothing and returns `None`. The step then takes the general path, which is a transaction and works everywhere.

use outbox_core::{
    broker::ServerMark,
    error::StoreError,
    store::{EncodedRow, WriteOutcome},
};

use super::{
    fetch::{self, FetchOutcome, FetchRequest},
    key_limit, short_path,
};
use crate::{
    SeaOrm,
    db::{system_transaction::SystemTransaction, tables::Table},
    queue::{
        consumer_queue::{Queue, SETTLE},
        enqueue,
    },
};

/// Moves rows from an outbox into the queues. Either all rows move, or no row moves.
pub(crate) async fn move_rows(
    store: &SeaOrm,
    outbox: &Table,
    rows: &[&EncodedRow],
) -> Result<WriteOutcome, StoreError> {
    if let Some(enqueued) = short_path::move_rows(store, outbox, rows).await? {
        enqueued.announce(store);
        return Ok(WriteOutcome::Moved);
    }
    enqueue::move_rows(store, outbox, rows).await
}

/// Claims messages, and reads them.
pub(super) async fn fetch(
    queue: &Queue,
    request: FetchRequest,
) -> Result<FetchOutcome, StoreError> {
    if let Some(limit) = &queue.limits.key_limit {
        return key_limit::fetch(queue, limit, request).await;
    }
    match short_path::fetch(queue, request).await? {
        Some(fetched) => Ok(fetched),
        None => fetch::fetch(queue, request).await,
    }
}

/// Deletes settled messages that belong to no chain.
///
/// The commit need not be durable. If a crash of the database loses it, the messages are redelivered, and the inbox
/// drops the copies.
pub(super) async fn settle(
    queue: &Queue,
    seqs: &[i64],
    server: Option<ServerMark>,
) -> Result<(), StoreError> {
    if short_path::settle(queue, seqs, server).await?.is_some() {
        return Ok(());
    }
    let tx = SystemTransaction::begin_volatile(&queue.store, SETTLE).await?;
    queue.delete(&tx, seqs, server).await?;
    tx.commit().await
}
