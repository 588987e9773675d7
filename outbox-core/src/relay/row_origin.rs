//! Distinguishes new rows from rows that were held before.

/// The way in which a row in memory has entered the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowOrigin {
    /// The relay has read the row without requeueing it first.
    New,
    /// The relay has requeued the row from the held table just before the read.
    Requeued,
}
