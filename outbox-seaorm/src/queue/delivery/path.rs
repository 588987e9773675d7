//! The three steps of each message in a queue, and the only place that chooses how they run.
//!
//! The [short path](super::short_path) is one statement of PostgreSQL. It either does the whole step, or changes nothing and
//! returns `None`. The general path is a transaction, and works everywhere.

use outbox_core::{
    error::StoreError,
    store::{EncodedRow, WriteOutcome},
};

use super::{
    fetch::{self, Demand, Fetched},
    short_path,
};
use crate::{
    SeaOrm,
    db::{system_transaction::SystemTransaction, tables::Table},
    queue::{
        consumer_queue::{Queue, SETTLE},
        enqueue,
    },
};

/// Moves rows from an outbox into the queues: all of them, or none.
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
pub(super) async fn fetch(queue: &Queue, demand: Demand) -> Result<Fetched, StoreError> {
    match short_path::fetch(queue, demand).await? {
        Some(fetched) => Ok(fetched),
        None => fetch::fetch(queue, demand).await,
    }
}

/// Deletes settled messages that belong to no chain.
///
/// If a crash of the database loses the commit, the messages are redelivered, and the inbox finds the duplicates.
pub(super) async fn settle(queue: &Queue, seqs: &[i64]) -> Result<(), StoreError> {
    if short_path::settle(queue, seqs).await?.is_some() {
        return Ok(());
    }
    let tx = SystemTransaction::begin_volatile(&queue.store, SETTLE).await?;
    queue.delete(&tx, seqs).await?;
    tx.commit().await
}
