//! The row that numbers the messages of the stream.

use outbox_core::error::{StoreError, StoreErrorKind};

use crate::{
    SeaOrm,
    db::{error::refused, system_transaction::SystemTransaction},
    queue::queue_row,
};

/// The numbers of the stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stream {
    pub(crate) last_seq: i64,
    /// The messages up to this number are deleted.
    pub(crate) pruned_seq: i64,
    /// The database's time when the row was read, in microseconds.
    pub(crate) read_at: i64,
}

/// Begins a transaction that has locked the stream. Meanwhile no message is stored or pruned, and no queue changes its
/// subjects.
///
/// Creates the stream's row if it is missing.
pub(crate) async fn lock<'a>(
    store: &'a SeaOrm,
    operation: &'static str,
) -> Result<(SystemTransaction<'a>, Stream), StoreError> {
    let dialect = store.dialect();
    let table = &store.tables().stream;
    let columns = format!(
        "last_seq, pruned_seq, {} AS read_at",
        dialect.micros(&store.now())
    );
    let sql = dialect.lock_stream(table, &columns);
    for _ in 0..2 {
        let tx = SystemTransaction::begin(store, operation).await?;
        let found = tx.fetch(store.sql(&sql, vec![]), |row| {
            Ok(Stream {
                last_seq: row.get("last_seq")?,
                pruned_seq: row.get("pruned_seq")?,
                read_at: row.get("read_at")?,
            })
        });
        if let Some(stream) = found.await?.pop() {
            return Ok((tx, stream));
        }
        tx.rollback().await;
        create(store, operation).await?;
    }
    let message = format!("the row of {} was deleted meanwhile", store.tables().stream);
    Err(refused(StoreErrorKind::Busy, operation, message))
}

/// The numbers continue after all those that other rows still have.
async fn create(store: &SeaOrm, operation: &'static str) -> Result<(), StoreError> {
    let tables = store.tables();
    // Not one INSERT with a SELECT: on MySQL, it would lock messages before the stream.
    let sql = format!(
        "SELECT COALESCE(MAX(seq), 0) AS last_seq FROM {}",
        tables.stream_message
    );
    let last = store.fetch_one(operation, store.sql(&sql, vec![]), |row| {
        row.get::<i64>("last_seq")
    });
    let (last, heads) = (last.await?.unwrap_or(0), queue_row::all(store).await?);
    let last = heads
        .into_iter()
        .flat_map(|head| head.copied.into_values())
        .fold(last, i64::max);
    let sql = format!(
        "INSERT INTO {} (singleton, last_seq, pruned_seq) VALUES (1, ?, 0)",
        tables.stream
    );
    store
        .insert_new(operation, store.sql(&sql, vec![last.into()]), "singleton")
        .await
        .map(drop)
}
