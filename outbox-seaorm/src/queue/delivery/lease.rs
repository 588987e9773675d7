//! Keeps a frozen process from changing a claim that another process has taken meanwhile.
//!
//! A delivery has its claim for one ack wait after each heartbeat. Each redelivery raises the claim's `deliveries`, which so
//! serves as a fencing token. A process with punctual heartbeats knows that it has the claim, and needs no statement.

use std::time::{Duration, SystemTime};

use outbox_core::error::StoreError;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::queue::{claims, consumer_queue::Queue};

const RENEW: &str = "change when a message is delivered again";

/// The right of one delivery to change its claim.
#[derive(Debug)]
pub(super) struct ClaimLease {
    seq: i64,
    deliveries: u64,
    renewed_at: Mutex<Moment>,
}

/// A time by both clocks. The monotonic clock can stand still while a virtual machine is suspended.
#[derive(Debug, Clone, Copy)]
struct Moment {
    monotonic: Instant,
    system: SystemTime,
}

impl Moment {
    fn now() -> Self {
        Self {
            monotonic: Instant::now(),
            system: SystemTime::now(),
        }
    }

    fn elapsed(self) -> Duration {
        let by_system = self.system.elapsed().unwrap_or_default();
        self.monotonic.elapsed().max(by_system)
    }
}

impl ClaimLease {
    pub(super) fn new(seq: i64, deliveries: u64) -> Self {
        Self {
            seq,
            deliveries,
            renewed_at: Mutex::new(Moment::now()),
        }
    }

    /// Starts the ack wait again. Returns `false`, and changes nothing, if the message was redelivered or settled.
    pub(super) async fn renew(&self, queue: &Queue) -> Result<bool, StoreError> {
        let began = Moment::now();
        let update = claims::extend(queue, self.seq, self.deliveries);
        let is_held = queue.store.execute(RENEW, update).await?.rows_affected() > 0;
        if is_held {
            *self.renewed_at.lock() = began;
        }
        Ok(is_held)
    }

    /// Returns whether this delivery may settle its message.
    ///
    /// Heartbeats come three times per ack wait. So only a delivery that has missed one asks the database.
    pub(super) async fn is_held(&self, queue: &Queue) -> Result<bool, StoreError> {
        if self.renewed_at.lock().elapsed() < queue.ack_wait / 2 {
            return Ok(true);
        }
        Box::pin(self.renew(queue)).await
    }
}
