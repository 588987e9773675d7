//! Tombstones: the store's record that a message has become a dead letter.

use std::{future::Future, time::Duration};

use super::{Store, message_key::MessageKey};
use crate::{broker::StreamPosition, error::StoreError};

/// Keeps a tombstone per dead message and consumer.
///
/// A broker can have several copies of a message, and knows a dead letter by the origin of its copy. The tombstone
/// gives all copies one origin, and so one dead letter. The message's inbox row is not pruned while it has a
/// tombstone, because the dead letter can be replayed at any time.
pub trait TombstoneStore: Store {
    /// Creates or renews the tombstone of `message`. Returns the origin of the first copy that died.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement. Repeating the call is harmless.
    fn add_tombstone(
        &self,
        consumer: &str,
        message: MessageKey,
        origin: &StreamPosition,
    ) -> impl Future<Output = Result<StreamPosition, StoreError>> + Send;

    /// The consumers that have tombstones older than `age`.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    fn consumers_with_tombstones(
        &self,
        consumers: &[String],
        age: Duration,
    ) -> impl Future<Output = Result<Vec<String>, StoreError>> + Send;

    /// Deletes the tombstones of `consumer` that are older than `age`.
    ///
    /// # Errors
    ///
    /// The database is unavailable or refuses the statement.
    fn prune_tombstones(
        &self,
        consumer: &str,
        age: Duration,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;
}
