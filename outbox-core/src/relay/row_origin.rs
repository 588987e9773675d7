//! Distinguishes new rows of the outbox from rows that have returned from `outbox_held`.

/// The way in which a row in memory has entered the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowOrigin {
    /// The relay has found the row in the outbox, and has not moved it there just before the read.
    New,
    /// The relay has moved the row from `outbox_held` back to the outbox just before the read.
    Requeued,
}
