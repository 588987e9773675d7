//! Reads how full a queue is. A transfer uses this level to decide whether it may add messages.

use std::time::SystemTime;

use outbox_core::error::StoreError;
use tokio::time::Instant;

use super::queue_row::{self, QueueRow};
use crate::SeaOrm;

#[derive(Debug)]
pub(crate) struct Level {
    /// The subjects of all processes that read the queue.
    pub(crate) subjects: Vec<String>,
    /// The number of the last message.
    pub(crate) last_seq: u64,
    /// The number of messages that no process has claimed yet.
    pub(crate) unread: u64,
    /// The queue is known to have no message.
    pub(crate) is_drained: bool,
    /// The database's time when the level was requested.
    pub(crate) read_at: SystemTime,
}

/// Reads how full `queue` is. The queues of this process share the query, and a result is reused if its query began
/// later than `after`. Returns `None` if the queue does not exist.
pub(crate) async fn level(
    store: &SeaOrm,
    queue: &str,
    after: Instant,
) -> Result<Option<Level>, StoreError> {
    let requested_at = Instant::now();
    let shared = queue_row::read_shared(store, queue, after, |row| {
        let queue = QueueRow::read(row)?;
        Ok(Level {
            last_seq: queue.last_seq.max(0).cast_unsigned(),
            unread: queue.unread().max(0).cast_unsigned(),
            is_drained: queue.is_drained(),
            subjects: queue.subjects,
            read_at: row.get("read_at")?,
        })
    })
    .await?;
    // The shared query can be older than this request, so its age is added to the time that it has read.
    let age = requested_at.saturating_duration_since(shared.read_at);
    Ok(shared.row.map(|level| Level {
        read_at: level.read_at + age,
        ..level
    }))
}
