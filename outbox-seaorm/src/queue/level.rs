//! How full a queue is. A transfer decides from it whether to add messages.

use std::time::SystemTime;

use outbox_core::error::StoreError;

use super::{
    consumer_queue::Queue,
    head::{self, Head},
    progress,
};
use crate::SeaOrm;

#[derive(Debug)]
pub(crate) struct Level {
    /// The subjects of all processes that read the queue.
    pub(crate) subjects: Vec<String>,
    /// The number of the last message.
    pub(crate) last_seq: u64,
    /// Messages that no process has read yet.
    pub(crate) unread: u64,
    /// The time of the database.
    pub(crate) read_at: SystemTime,
}

/// `None` if the queue does not exist.
pub(crate) async fn level(store: &SeaOrm, queue: &str) -> Result<Option<Level>, StoreError> {
    let sql = format!(
        "SELECT {}, {} AS read_at FROM {} WHERE name = ?",
        head::COLUMNS,
        store.dialect().micros(&store.now()),
        store.tables().queue
    );
    let level = store.fetch_one(
        "look for a queue",
        store.sql(&sql, vec![queue.into()]),
        |row| {
            let head = Head::read(row)?;
            Ok(Level {
                last_seq: head.last_seq.max(0).cast_unsigned(),
                unread: (head.last_seq - head.delivered_seq).max(0).cast_unsigned(),
                subjects: head.subjects,
                read_at: row.get("read_at")?,
            })
        },
    );
    level.await
}

/// Counts the messages that wait for an earlier one of their key. Also returns the number of the queue's first message.
pub(crate) async fn count_blocked(store: &SeaOrm, queue: &str) -> Result<(u64, i64), StoreError> {
    let progress = progress::of(&Queue::named(store, queue)).await?;
    Ok((progress.blocked, progress.first_seq))
}
