//! Works on many rows in pages of their ids, so that each statement stays short.

/// The most ids in one statement. It is a power of two, so [`padded`](super::dialect::padded) never exceeds it.
pub(crate) const MAX_IDS: usize = 512;
