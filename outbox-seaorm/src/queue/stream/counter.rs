//! Locks the single row of `outbox_stream`, which numbers the messages of the stream.

use outbox_core::error::{StoreError, StoreErrorKind};

use crate::{
    SeaOrm,
    db::{dialect::sql, error::refused, system_transaction::SystemTransaction},
    queue::queue_row,
};

/// The content of the stream's row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamCounter {
    pub(crate) last_seq: i64,
    /// The messages up to this number are deleted, except the unread ones.
    pub(crate) pruned_seq: i64,
    /// The database's time when the row was read, in microseconds.
    pub(crate) read_at: i64,
}

/// A transaction that holds the lock on the stream's row.
pub(crate) struct LockedStream<'a> {
    pub(crate) tx: SystemTransaction<'a>,
    pub(crate) counter: StreamCounter,
}

/// Begins a transaction, and locks the stream. Until the transaction ends, no other one stores or prunes a message, or
/// changes the subjects of a queue.
///
/// Creates the stream's row if it is missing.
pub(crate) async fn lock<'a>(
    store: &'a SeaOrm,
    operation: &'static str,
) -> Result<LockedStream<'a>, StoreError> {
    let dialect = store.dialect();
    let table = &store.tables().stream;
    let columns = sql!("last_seq, pruned_seq, {store.now_micros()} AS read_at");
    let lock_stream = dialect.lock_stream(table, &columns);
    for _ in 0..2 {
        let tx = SystemTransaction::begin(store, operation).await?;
        let found = tx.fetch(store.statement(lock_stream.clone()), |row| {
            Ok(StreamCounter {
                last_seq: row.get("last_seq")?,
                pruned_seq: row.get("pruned_seq")?,
                read_at: row.get("read_at")?,
            })
        });
        if let Some(counter) = found.await?.pop() {
            return Ok(LockedStream { tx, counter });
        }
        tx.rollback().await;
        create(store, operation).await?;
    }
    let message = format!("the row of {} was deleted meanwhile", store.tables().stream);
    Err(refused(StoreErrorKind::Busy, operation, message))
}

/// Creates the stream's row. Its counter begins after the highest number that a message or a backfill still has.
async fn create(store: &SeaOrm, operation: &'static str) -> Result<(), StoreError> {
    let tables = store.tables();
    // The query is separate from the insert. On MySQL, `INSERT .. SELECT` would lock messages before the stream's row.
    // Other transactions lock the stream's row first, so that could deadlock.
    let sql = sql!("SELECT COALESCE(MAX(seq), 0) AS last_seq FROM {tables.stream_message}");
    let last_message = store.fetch_one(operation, store.statement(sql), |row| {
        row.get::<i64>("last_seq")
    });
    let last_message_seq = last_message.await?.unwrap_or(0);
    let queues = queue_row::all(store).await?;
    let last_seq = queues
        .into_iter()
        .flat_map(|queue| queue.copied_seqs.into_values())
        .fold(last_message_seq, i64::max);
    let sql = sql!(
        "INSERT INTO {tables.stream} (singleton, last_seq, pruned_seq) VALUES (1, ${last_seq}, 0)"
    );
    store
        .insert_new(operation, store.statement(sql), "singleton")
        .await
        .map(drop)
}
