//! The lease: which process is the leader of an outbox's relay.

use std::time::Duration;

use uuid::Uuid;

/// A lease that this process holds on the relay of one outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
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
