//! This module defines the state of a message in flight, from its fetch to its settlement.

use std::{collections::HashSet, sync::Arc};

use tokio::sync::Mutex;
use tracing::Span;
use uuid::Uuid;

use super::{decide::Progress, rate_limit::Reservation};
use crate::{
    broker::Delivered,
    handler::ReceivedMessage,
    message::foreign,
    store::{AttemptLog, OpenAttempt},
};

/// A message that was fetched and is not settled yet.
///
/// A heartbeat holds the mutex of `settled` or of `own_attempt` while it is sent, so settling waits for it. Otherwise a
/// heartbeat could reach the broker after a request for redelivery, and replace the requested delay.
pub(super) struct InFlightDelivery {
    pub(super) delivered: Delivered,
    /// The executor has answered the broker, so no further heartbeat is sent.
    pub(super) settled: Mutex<bool>,
    /// The message's current attempt, if it was opened in the attempt log.
    pub(super) own_attempt: Mutex<Option<OwnAttempt>>,
    /// Under a rate limit, the first message of a fetched batch has the batch's reservation until it needs its token.
    pub(super) reservation: parking_lot::Mutex<Option<Reservation>>,
}

impl InFlightDelivery {
    pub(super) fn new(mut delivered: Delivered) -> Self {
        foreign::normalize(&mut delivered.message, &delivered.origin);
        Self {
            delivered,
            settled: Mutex::new(false),
            own_attempt: Mutex::new(None),
            reservation: parking_lot::Mutex::new(None),
        }
    }

    /// Returns how often the broker has delivered the message, in the type that a backoff takes.
    pub(super) fn deliveries(&self) -> u32 {
        self.delivered.deliveries.try_into().unwrap_or(u32::MAX)
    }
}

/// A message in flight whose headers were decoded.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Attempt<'a> {
    pub(super) in_flight: &'a InFlightDelivery,
    pub(super) message: ReceivedMessage,
    /// The message's earlier attempts. The log is empty at a first delivery, and until it has been read.
    pub(super) log: AttemptLog,
    /// The message was redelivered without having failed, and can join a batch again. `log` then has its attempt log.
    pub(super) rejoins_batch: bool,
    /// The message has taken over the attempt log of a message that it replaces.
    pub(super) has_inherited_log: bool,
    /// The consumer has returned to its position, so the count of deliveries says nothing about earlier attempts.
    pub(super) is_read_again: bool,
    /// Whether the last call has committed a checkpoint with a higher number.
    pub(super) progress: Progress,
    /// The span of the last call, if the message has failed alone in it.
    pub(super) failed_in: Span,
}

impl Attempt<'_> {
    /// Keeps the message's attempt log, and copies two facts into `message` for the inbox and the handler: the number
    /// of this attempt, and whether an earlier attempt has not ended.
    pub(super) fn adopt_log(&mut self, log: AttemptLog) {
        self.message.attempt = log.attempts + 1;
        self.message.has_open_attempt = log.open_attempts > 0;
        self.log = log;
    }

    /// The message's id in the attempt log.
    pub(super) const fn log_id(&self) -> Uuid {
        self.message.key.id_in_source()
    }

    /// Returns whether the attempt log can have earlier attempts that count for the message.
    pub(super) const fn may_have_log(&self) -> bool {
        self.message.deliveries > 1 || self.has_inherited_log || self.is_read_again
    }

    /// Returns whether this is the message's first attempt, and not a replay.
    pub(super) const fn is_first(&self) -> bool {
        self.message.deliveries == 1 && !self.may_have_log() && !self.message.is_replayed()
    }
}

/// The ids of a consumer's messages that this process has locked with an exclusive attempt (`attempt_log.rs`).
///
/// During an outage, the lock in the database cannot be renewed, and expires. This set still keeps a copy of the
/// message from running in the same process.
pub(super) type ExclusiveAttempts = Arc<parking_lot::Mutex<HashSet<Uuid>>>;

/// An attempt that this process opens in the attempt log, and that has not ended yet.
pub(super) struct OwnAttempt {
    /// The message's id in the attempt log.
    pub(super) id: Uuid,
    pub(super) open: OpenAttempt,
    /// The log no longer counts the attempt as open, because the runtime stops. The handler can still run.
    pub(super) is_excused: bool,
    /// The other consumers in whose logs the attempt has locked the message.
    pub(super) partners: Vec<Arc<str>>,
    /// For an exclusive attempt, the set that contains `id`. Dropping this value removes `id` from the set.
    exclusive: Option<ExclusiveAttempts>,
}

impl OwnAttempt {
    /// Returns `None` if the attempt is exclusive, and a copy of the message already runs in this process.
    pub(super) fn new(id: Uuid, open: OpenAttempt, all: &ExclusiveAttempts) -> Option<Self> {
        let exclusive = if open.exclusive_for.is_zero() {
            None
        } else if all.lock().insert(id) {
            Some(Arc::clone(all))
        } else {
            return None;
        };
        Some(Self {
            id,
            open,
            is_excused: false,
            partners: Vec::new(),
            exclusive,
        })
    }
}

impl Drop for OwnAttempt {
    fn drop(&mut self) {
        if let Some(all) = &self.exclusive {
            all.lock().remove(&self.id);
        }
    }
}
