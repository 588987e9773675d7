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
    /// The number of events that the relay has published in the last minute. Each renewal writes this count to the
    /// lease's row, for operators.
    pub per_minute: u32,
    /// The lowest sequence number that a row in the outbox can still have, as far as the relay knows. Each renewal
    /// writes it to the lease's row. A query that counts the outbox starts there, and so need not scan the deleted rows
    /// with lower numbers.
    pub first_seq: i64,
}
