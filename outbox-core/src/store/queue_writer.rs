//! Defines how the relay publishes to the broker in the outbox's own database.

use futures_util::future::BoxFuture;

use crate::broker::{PublishFailure, WireMessage};

/// Moves rows from an outbox into the queues of the same database.
///
/// One commit stores the messages and deletes the rows. So a crash causes no copy, and several rows of one ordering key can
/// be in flight together.
pub trait QueueWriter: Send + Sync + 'static {
    /// Moves all of these rows in their order, or none of them.
    fn write(
        &self,
        rows: Vec<EncodedRow>,
    ) -> BoxFuture<'static, Result<WriteOutcome, PublishFailure>>;
}

/// A row of the outbox, encoded as a message.
#[derive(Debug, Clone)]
pub struct EncodedRow {
    /// The row's sequence number.
    pub seq: i64,
    /// The message, with the row's id.
    pub message: WireMessage,
}

/// The result of [`QueueWriter::write`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The queues have the messages, and the rows are deleted.
    Moved,
    /// Nothing was moved, because a row is no longer in the outbox. A concurrent call of `write` may have moved that
    /// row.
    RowMissing,
}
