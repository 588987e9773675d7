//! Defines the lease that makes one process the leader of an outbox's relay.

use std::time::Duration;

use uuid::Uuid;

/// A lease that this process holds on the relay of one outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The target whose outbox the lease applies to.
    pub target: String,
    /// The holder's id, which is random for each acquisition.
    pub owner: Uuid,
    /// The time from a renewal until the lease expires.
    pub length: Duration,
    /// The number of events that the relay has published in the last minute. Each renewal stores the number for operators.
    pub per_minute: u32,
    /// The lowest number that can still have a row, as far as the relay knows. Each renewal stores the number, so that a count
    /// of the outbox need not scan the deleted rows below it.
    pub first_seq: i64,
}
