//! Counts of messages that a broker has deleted before their consumer handled them.

use std::{future::Future, time::SystemTime};

use super::Store;
use crate::error::StoreError;

/// The expired messages of one consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct Expiry {
    /// The consumer's name.
    pub consumer: String,
    /// The consumer's backlog at the last observation, as JSON.
    pub checkpoint: String,
    /// How many messages have expired since an operator last acknowledged a loss.
    pub lost: u64,
    /// When the last of them were counted.
    pub lost_at: Option<SystemTime>,
}

/// Keeps the counts of expired messages. All methods concern the store's service.
///
/// # Errors
///
/// Each method returns an error if the database is unavailable or refuses a statement.
#[allow(clippy::missing_errors_doc, reason = "the trait describes them")]
pub trait ExpiryStore: Store {
    /// The consumers that have a checkpoint.
    fn expiries(&self) -> impl Future<Output = Result<Vec<Expiry>, StoreError>> + Send;

    /// Replaces the checkpoint `old`, and adds `lost` to the count. Returns `false` if another process has replaced it
    /// before, so that each loss is counted once.
    fn save_checkpoint(
        &self,
        consumer: &str,
        old: Option<&str>,
        new: &str,
        lost: u64,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Subtracts `count` from the consumer's count.
    fn acknowledge_loss(
        &self,
        consumer: &str,
        count: u64,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;
}
