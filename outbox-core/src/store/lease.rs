//! The lease: which process is the leader of an outbox's relay.

use std::{future::Future, time::Duration};

use uuid::Uuid;

use super::Store;
use crate::error::StoreError;

/// A lease that this process holds on the relay of one outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters read it")]
pub struct Lease {
    /// The target whose outbox it is.
    pub target: String,
    /// Random for each acquisition.
    pub owner: Uuid,
    /// The lease's length.
    pub length: Duration,
    /// How many events the relay published in the last minute. A renewal stores it for operators.
    pub per_minute: u32,
    /// The relay knows of no row below this number. A renewal stores it, so that counts of the outbox skip deleted rows.
    pub first_seq: i64,
}

/// Chooses one relay per outbox, by a lease in the database.
pub trait LeaseStore: Store {
    /// Takes the lease of `target` if it is free, ran out, or lies further ahead than twice its own
    /// length (a clock was set back). Returns whether it did.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn acquire(
        &self,
        target: &str,
        owner: Uuid,
        length: Duration,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Renews the lease.
    ///
    /// # Errors
    ///
    /// Fenced if it was lost.
    fn renew(&self, lease: &Lease) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Gives the lease up at once. Losing it before is no error.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn release(&self, lease: &Lease) -> impl Future<Output = Result<(), StoreError>> + Send;
}
