//! This module defines the form in which a message passes from the executor through the layers to its handler.

use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use crate::{
    broker::ServerMark,
    broker::{DeadReason, StreamPosition},
    message::envelope::Envelope,
    store::MessageKey,
};

/// A message with the facts of its delivery. It is cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ReceivedMessage {
    pub(crate) envelope: Arc<Envelope<Bytes>>,
    pub(crate) origin: Arc<StreamPosition>,
    pub(crate) key: MessageKey,
    /// The name of the inbox that records the message. It differs from the consumer's name after a move.
    pub(crate) inbox: Arc<str>,
    /// The number of this attempt, starting at 1.
    pub(crate) attempt: u32,
    /// How often the broker has delivered the message, including this time.
    pub(crate) deliveries: u64,
    /// Why the message was a dead letter, if this delivery is a replay.
    pub(crate) replayed_after: Option<DeadReason>,
    /// An earlier attempt has started and not ended. The process of that attempt may have crashed. It may also be
    /// frozen, with its transaction still open.
    pub(crate) has_open_attempt: bool,
    /// The only server of the database on which the message may have its effect.
    pub(crate) ordered_on: Option<ServerMark>,
}

impl ReceivedMessage {
    /// Creates a message as it is at its first delivery.
    pub(crate) fn new(envelope: Envelope<Bytes>, origin: StreamPosition, inbox: Arc<str>) -> Self {
        Self {
            key: MessageKey::of(&envelope),
            envelope: Arc::new(envelope),
            origin: Arc::new(origin),
            inbox,
            attempt: 1,
            deliveries: 1,
            replayed_after: None,
            has_open_attempt: false,
            ordered_on: None,
        }
    }

    /// Returns whether the message is a replayed dead letter.
    pub(crate) const fn is_replayed(&self) -> bool {
        self.replayed_after.is_some()
    }

    /// Returns whether the message is the replay of a `reused-id` or `second-run` letter. It is then handled although the inbox
    /// has a different message with the same id.
    pub(crate) fn may_reuse_id(&self) -> bool {
        self.replayed_after.is_some_and(DeadReason::shares_id)
    }

    /// Returns the id behind the idempotency key, if another message can have used the key of the message's own id. Equal
    /// messages get the same value.
    pub(crate) fn second_id(&self) -> Option<Uuid> {
        let follows_other = self.may_reuse_id() || self.key.after_cancellation().is_some();
        follows_other.then(|| self.key.apart().id())
    }

    /// Returns whether `other` is a clone of this value. A second copy of the message from the broker is not a clone.
    pub(crate) fn is_same_delivery(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.origin, &other.origin)
    }
}
