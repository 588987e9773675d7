//! A message that was fetched and is not settled.

use std::{collections::HashSet, sync::Arc};

use tokio::sync::Mutex;
use uuid::Uuid;

use crate::{
    broker::Delivered,
    handler::Message,
    message::foreign,
    store::{AttemptLog, AttemptStart},
};

/// A heartbeat holds the lock of a field while it is sent. Otherwise it could arrive after a nak, and change its delay.
pub(super) struct InFlight {
    pub(super) delivered: Delivered,
    /// Whether the broker has got its answer.
    pub(super) settled: Mutex<bool>,
    /// The start that is open in the attempt log.
    pub(super) start: Mutex<Option<OpenStart>>,
    /// The start that keeps the other periods of its schedule from running.
    pub(super) schedule_lock: Mutex<Option<OpenStart>>,
}

impl InFlight {
    pub(super) fn new(mut delivered: Delivered) -> Self {
        foreign::normalize(&mut delivered.message, &delivered.origin);
        Self {
            delivered,
            settled: Mutex::new(false),
            start: Mutex::new(None),
            schedule_lock: Mutex::new(None),
        }
    }

    /// The number of deliveries, for a backoff.
    pub(super) fn deliveries(&self) -> u32 {
        self.delivered.deliveries.try_into().unwrap_or(u32::MAX)
    }
}

/// A message in flight whose headers were decoded.
pub(super) struct Attempt<'a> {
    pub(super) flight: &'a InFlight,
    pub(super) message: Message,
    /// Empty at a first delivery.
    pub(super) log: AttemptLog,
    /// A redelivery that can join a batch again. Its log has been read.
    pub(super) regroups: bool,
}

impl Attempt<'_> {
    /// The message's id in the attempt log.
    pub(super) const fn log_id(&self) -> Uuid {
        self.message.key.id_in_source()
    }

    /// Whether the message has no history.
    pub(super) const fn is_first(&self) -> bool {
        self.message.deliveries == 1 && !self.message.replayed
    }
}

/// The messages of a consumer that have an exclusive start in this process. The database forgets that during an outage.
pub(super) type ExclusiveStarts = Arc<parking_lot::Mutex<HashSet<Uuid>>>;

pub(super) struct OpenStart {
    /// The message's id in the attempt log.
    pub(super) id: Uuid,
    pub(super) start: AttemptStart,
    exclusive: Option<ExclusiveStarts>,
}

impl OpenStart {
    /// `None` if the start is exclusive, and a copy of the message runs in this process.
    pub(super) fn new(id: Uuid, start: AttemptStart, all: &ExclusiveStarts) -> Option<Self> {
        let exclusive = (!start.exclusive_for.is_zero()).then(|| Arc::clone(all));
        (exclusive.is_none() || all.lock().insert(id)).then(|| Self {
            id,
            start,
            exclusive,
        })
    }
}

impl Drop for OpenStart {
    fn drop(&mut self) {
        if let Some(all) = &self.exclusive {
            all.lock().remove(&self.id);
        }
    }
}
