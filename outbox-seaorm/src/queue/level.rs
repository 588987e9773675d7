//! How full a queue is. A transfer decides from it whether to add messages.

use std::time::SystemTime;

use outbox_core::error::StoreError;
use tokio::time::Instant;

use super::{
    consumer_queue::Queue,
    progress,
    queue_row::{self, QueueRow},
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
    /// The queue is known to have no message.
    pub(crate) is_drained: bool,
    /// The time of the database.
    pub(crate) read_at: SystemTime,
}

/// The level at some time after `after`. `None` if the queue does not exist.
pub(crate) async fn level(
    store: &SeaOrm,
    queue: &str,
    after: Instant,
) -> Result<Option<Level>, StoreError> {
    let asked_at = Instant::now();
    let found = queue_row::shared(store, queue, after, |row| {
        Ok((QueueRow::read(row)?, row.get::<SystemTime>("read_at")?))
    });
    let (found, began) = found.await?;
    Ok(found.map(|(head, read_at)| Level {
        last_seq: head.last_seq.max(0).cast_unsigned(),
        unread: (head.last_seq - head.delivered_seq).max(0).cast_unsigned(),
        is_drained: head.is_drained(),
        subjects: head.subjects,
        read_at: read_at + asked_at.saturating_duration_since(began),
    }))
}

/// Counts the messages that wait for an earlier one of their key. Also returns the number of the queue's first message.
pub(crate) async fn count_blocked(store: &SeaOrm, queue: &str) -> Result<(u64, i64), StoreError> {
    let progress = progress::count(&Queue::named(store, queue)).await?;
    Ok((progress.blocked, progress.first_seq))
}
