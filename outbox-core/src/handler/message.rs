//! A message on its way to a handler.

use std::sync::Arc;

use bytes::Bytes;

use crate::{broker::StreamPosition, message::envelope::Envelope, store::MessageKey};

/// A message with the facts of its delivery. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    pub(crate) envelope: Arc<Envelope<Bytes>>,
    pub(crate) origin: Arc<StreamPosition>,
    pub(crate) key: MessageKey,
    pub(crate) attempt: u32,
    pub(crate) deliveries: u64,
    /// The message is a replayed dead letter.
    pub(crate) replayed: bool,
    /// An operator has replayed the message although another message had its id.
    pub(crate) may_reuse_id: bool,
    /// An earlier attempt has no end. Its process can be frozen, and still have its transaction.
    pub(crate) has_open_start: bool,
}

impl Message {
    /// A first delivery.
    pub(crate) fn new(envelope: Envelope<Bytes>, origin: StreamPosition) -> Self {
        Self {
            key: MessageKey::of(&envelope),
            envelope: Arc::new(envelope),
            origin: Arc::new(origin),
            attempt: 1,
            deliveries: 1,
            replayed: false,
            may_reuse_id: false,
            has_open_start: false,
        }
    }

    /// Whether `other` is a clone of this message. A second copy from the broker is not.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.origin, &other.origin)
    }
}
