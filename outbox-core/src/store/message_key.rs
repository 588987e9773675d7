//! This module defines how the inbox identifies a message, and tells a copy from another message with the same id.

use bytes::Bytes;
use uuid::Uuid;

use crate::{message::envelope::Envelope, tenant};

/// Identifies a message.
///
/// A message's *source* is the program that has published it. An id is unique only within its source, and publishers
/// reuse ids by mistake. So the inbox keeps a [fingerprint](Self::fingerprint) of source and content beside the id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct MessageKey {
    id: Uuid,
    published_id: Uuid,
    in_source: Uuid,
    content: Uuid,
    attempt_id: Uuid,
    after_cancellation: Option<Uuid>,
    /// The id comes from a handler's `id` function, so the content does not count.
    trusts_id: bool,
    /// The message is the replay of a dead letter, so no letter stops it.
    is_replay: bool,
    tenant: Option<Uuid>,
}

impl MessageKey {
    /// The key of a message.
    #[must_use]
    pub fn of(message: &Envelope<Bytes>) -> Self {
        let key = Self::new(
            message.id,
            &message.source,
            &message.event_type,
            &message.payload,
        );
        let key = Self {
            tenant: message.tenant().map(tenant::id),
            ..key
        };
        match message.attribute("aftercancellation").map(str::parse) {
            Some(Ok(cancellation)) => key.after(cancellation),
            _ => key,
        }
    }

    /// The key of a message with this id, source, type and payload.
    #[must_use]
    pub fn new(id: Uuid, source: &str, event_type: &str, payload: &[u8]) -> Self {
        let event_type = Uuid::new_v5(&Uuid::NAMESPACE_URL, event_type.as_bytes());
        let in_source = in_source(source, id);
        Self {
            id,
            published_id: id,
            in_source,
            attempt_id: in_source,
            after_cancellation: None,
            content: Uuid::new_v5(&event_type, payload),
            trusts_id: false,
            is_replay: false,
            tenant: None,
        }
    }

    /// Returns the key of a message that was published after this `cancellation` of its id. The message inherits no
    /// attempts and no checkpoint from the cancelled one. It keeps the fingerprint, because the cancellation can have been
    /// too late.
    #[doc(hidden)]
    #[must_use]
    pub fn after(self, cancellation: Uuid) -> Self {
        Self {
            attempt_id: Uuid::new_v5(&self.in_source, cancellation.as_bytes()),
            after_cancellation: Some(cancellation),
            ..self
        }
    }

    /// Returns the latest cancellation of the message's id that its publisher has seen.
    #[doc(hidden)]
    #[must_use]
    pub const fn after_cancellation(&self) -> Option<Uuid> {
        self.after_cancellation
    }

    /// Returns whether this `cancellation` of the message's id applies to the message. Later cancellations have higher ids.
    /// `tenant` is that of the cancellation.
    #[doc(hidden)]
    #[must_use]
    pub fn is_hit_by(&self, cancellation: Uuid, tenant: Option<Uuid>) -> bool {
        !tenant::differ(self.tenant, tenant)
            && self
                .after_cancellation
                .is_none_or(|seen| cancellation > seen)
    }

    /// Returns the key of a message that is a copy of each message with its source and id, also with another payload.
    pub(crate) const fn trusting_its_id(mut self) -> Self {
        self.trusts_id = true;
        self
    }

    /// Returns the key of a message that is replayed.
    pub(crate) const fn replayed(mut self) -> Self {
        self.is_replay = true;
        self
    }

    /// Returns whether the message is the replay of a dead letter.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_replay(&self) -> bool {
        self.is_replay
    }

    /// The message's id. The inbox records the message under it, unless another source has used the same id.
    #[must_use]
    pub const fn id(&self) -> Uuid {
        self.id
    }

    /// Returns the id that the message had before it was set [apart](Self::apart).
    #[doc(hidden)]
    #[must_use]
    pub const fn published_id(&self) -> Uuid {
        self.published_id
    }

    /// Returns an id that is unique across publishers: the UUIDv5 of the message's source and id. The attempt log
    /// always uses this id. The inbox uses it if another source has used the message's own id. A message
    /// that follows a cancellation has another value than the cancelled one.
    #[must_use]
    pub const fn id_in_source(&self) -> Uuid {
        self.attempt_id
    }

    /// Returns the value by which the inbox tells a copy of this message from another message with the same id. The
    /// first eight bytes are a hash of source and id. The last eight bytes are a hash of type and payload.
    #[must_use]
    pub fn fingerprint(&self) -> Uuid {
        let mut bytes = *self.in_source.as_bytes();
        bytes[8..].copy_from_slice(&self.content.as_bytes()[..8]);
        Uuid::from_bytes(bytes)
    }

    /// Returns a value that is equal for all copies of the message, and differs for another message with the same id.
    #[doc(hidden)]
    #[must_use]
    pub fn copy_id(&self) -> Uuid {
        let copy_id = if self.trusts_id {
            self.in_source
        } else {
            self.fingerprint()
        };
        self.tenant
            .map_or(copy_id, |tenant| Uuid::new_v5(&tenant, copy_id.as_bytes()))
    }

    /// Returns the hash of the message's tenant, which rows record beside the message's id.
    #[doc(hidden)]
    #[must_use]
    pub const fn tenant(&self) -> Option<Uuid> {
        self.tenant
    }

    /// Returns a key whose fingerprint differs from that of another tenant's equal message. A second call changes nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn of_own_tenant(&self) -> Self {
        let mut content = *self.content.as_bytes();
        if let Some(tenant) = self.tenant {
            content[..4].copy_from_slice(&tenant.as_bytes()[..4]);
        }
        Self {
            content: Uuid::from_bytes(content),
            ..*self
        }
    }

    /// Compares this message with the fingerprint `recorded` of a message that has the same id.
    #[must_use]
    pub fn compare(&self, recorded: Uuid) -> Identity {
        let own = self.fingerprint();
        match recorded {
            other if other.as_bytes()[..8] != own.as_bytes()[..8] => Identity::OtherSource,
            other if other != own && !self.trusts_id => Identity::OtherContent,
            _ => Identity::Same,
        }
    }

    /// Returns the key of a message that an operator has edited, with the `fingerprint` of the original. The inbox then
    /// drops a later delivery of the original as a duplicate.
    ///
    /// If `fingerprint` belongs to another source or id, the key is returned unchanged.
    #[must_use]
    pub(crate) fn as_original(&self, fingerprint: Uuid) -> Self {
        if self.compare(fingerprint) == Identity::OtherSource
            || fingerprint == self.of_own_tenant().fingerprint()
        {
            return *self;
        }
        let mut content = *self.content.as_bytes();
        content[..8].copy_from_slice(&fingerprint.as_bytes()[8..]);
        Self {
            content: Uuid::from_bytes(content),
            ..*self
        }
    }

    /// Returns a key with a new id, which is a hash of this message's source, id and content.
    ///
    /// If a publisher has used one id for two different messages, the second message becomes a dead letter, because the
    /// inbox already has a row with that id. When an operator replays that dead letter, the inbox records the message
    /// under the new id, apart from the first message.
    #[must_use]
    pub fn apart(&self) -> Self {
        Self {
            id: Uuid::new_v5(&self.in_source, self.content.as_bytes()),
            ..*self
        }
    }
}

/// The UUIDv5 of a source and an id, which together identify a message.
#[must_use]
pub fn in_source(source: &str, id: Uuid) -> Uuid {
    let source = Uuid::new_v5(&Uuid::NAMESPACE_URL, source.as_bytes());
    Uuid::new_v5(&source, id.as_bytes())
}

/// How a message relates to a recorded message with the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Identity {
    /// The message is a copy of the recorded message.
    Same,
    /// The message comes from another source, so the equal ids are a coincidence.
    OtherSource,
    /// The message comes from the same source, and has another type or payload. The publisher has reused the id.
    OtherContent,
}

/// The state of a message in the inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Recorded {
    /// The message was not recorded before.
    New,
    /// The message was recorded before.
    Duplicate,
    /// Another message of the same source was recorded with the same id.
    ReusedId,
    /// A message of the same source and of another tenant was recorded with the same id, or is a dead letter.
    OtherTenant,
    /// The inbox row was saved by a COMMIT that the handler ran itself, before outbox had marked the row as finished. A
    /// part of the handler's work can be missing.
    Unfinished,
    /// The message is not handled, and the cancellation of this message or of another one in its call was requested.
    Cancelled,
    /// The message is not handled, and this message or another one in its call is a dead letter. Only a replay runs it.
    Dead,
}

impl Recorded {
    /// Returns whether a different message has the id.
    #[must_use]
    pub const fn is_taken(self) -> bool {
        matches!(self, Self::ReusedId | Self::OtherTenant)
    }
}
