//! Defines the event with which a consumer announces a dead letter.

use std::{borrow::Cow, fmt, marker::PhantomData, ops::Deref};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{codec::Json, envelope::Envelope, event::IntegrationEvent, subject, wire};
use crate::error::{DecodeError, PublishError};

/// An announcement has the type and the subject of its event, followed by this text.
const SUFFIX: &str = ".dead";

/// Returns the type of the announcements of the event with this type.
#[must_use]
pub fn announcement_type(event_type: &str) -> String {
    format!("{event_type}{SUFFIX}")
}

/// An event that says that a message of the event `E` has become a dead letter.
///
/// A consumer publishes it if it has [`announce_dead_letters`](crate::Consumer::announce_dead_letters), or if its handler
/// replies to the message. A handler of any service can take it:
///
/// ```
/// # extern crate outbox_core as outbox;
/// use outbox::{Dead, HandlerError, IntegrationEvent, handler};
/// # use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize, IntegrationEvent)]
/// #[event(subject = "shop.mails.send", key = customer_id)]
/// struct SendMail { customer_id: u64 }
///
/// #[handler(consumer = "support")]
/// async fn call_customer(dead: Dead<SendMail>) -> Result<(), HandlerError> {
///     println!("consumer {} has given up on {}: {}", dead.consumer, dead.id, dead.reason);
///     Ok(())
/// }
///
/// assert_eq!(Dead::<SendMail>::SUBJECT, "shop.mails.send.dead");
/// ```
///
/// The announcement has the ordering key and the correlation id of the dead message. Its subject is the message's
/// subject followed by `.dead`, unless `E` has the option `dead_subject`.
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct Dead<E> {
    message: DeadMessage,
    #[serde(skip)]
    event: PhantomData<fn() -> E>,
}

/// What a [`Dead`] says about its message. In JSON, this is the payload of the announcement.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeadMessage {
    /// The message's id.
    pub id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The version of the event's payload.
    pub version: u16,
    /// The subject that the message was published on.
    pub subject: String,
    /// The message's ordering key.
    pub key: Option<String>,
    /// The service that has the dead letter.
    pub service: String,
    /// The consumer that could not handle the message. It is empty if a request was cancelled before it was published.
    pub consumer: String,
    /// The kind of reason, such as `rejected`, `out-of-attempts` or `crashed`. The page "Problems and reasons" lists all.
    /// A request can also fail without a dead letter, with `cancelled`, `failed` or `saga-ended`.
    pub reason: String,
    /// The text of the last error, if the consumer announces [details](crate::DeadDetails). With the reason
    /// `failed`, the text that the handler has given to [`ReplyTo::fail`](crate::ReplyTo::fail).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) payload_base64: Option<String>,
}

impl DeadMessage {
    /// Describes a message of `consumer` in `service`, without a reason and without details.
    pub(crate) fn of<T>(message: &Envelope<T>, service: &str, consumer: &str) -> Self {
        Self {
            id: message.id,
            event_type: message.event_type.clone(),
            version: message.version,
            subject: message.subject.clone(),
            key: message.key.clone(),
            service: service.to_owned(),
            consumer: consumer.to_owned(),
            reason: String::new(),
            error: None,
            payload_base64: None,
        }
    }
}

impl<E: IntegrationEvent> Dead<E> {
    const SUFFIXED_TYPE: &'static Suffixed = &Suffixed::new(E::TYPE);
    const SUFFIXED_SUBJECT: &'static Suffixed = &Suffixed::new(E::SUBJECT);
    const SUFFIXED_TEMPLATE: &'static Suffixed = &Suffixed::new(E::SUBJECT_TEMPLATE);

    /// Decodes the dead event. Returns `None` unless the consumer announces
    /// [payloads](crate::DeadDetails::ErrorAndPayload), and this payload has fitted into the announcement.
    ///
    /// # Errors
    ///
    /// The payload cannot be decoded. That can be the reason for the dead letter.
    pub fn event(&self) -> Result<Option<E>, DecodeError> {
        let Some(text) = &self.payload_base64 else {
            return Ok(None);
        };
        let unreadable = |_| DecodeError::unreadable(E::TYPE, self.version, "it is not base64");
        let payload = BASE64_STANDARD.decode(text).map_err(unreadable)?;
        wire::decode_payload(self.version, &payload).map(Some)
    }
}

impl<E: IntegrationEvent> IntegrationEvent for Dead<E> {
    type Codec = Json;

    const TYPE: &'static str = Self::SUFFIXED_TYPE.as_str();
    const VERSION: u16 = 1;
    const SUBJECT: &'static str = match E::DEAD_SUBJECT {
        Some(subject) => subject,
        None => Self::SUFFIXED_SUBJECT.as_str(),
    };
    const SUBJECT_TEMPLATE: &'static str = match E::DEAD_SUBJECT {
        Some(subject) => subject,
        None => Self::SUFFIXED_TEMPLATE.as_str(),
    };
    const HAS_KEY: bool = E::HAS_KEY;
    const MAY_GO_UNREAD: bool = true;
    const IS_ANNOUNCEMENT: bool = true;
    const ANNOUNCES_REQUEST: bool = E::REPLY_TYPE.is_some();

    fn subject(&self) -> Result<Cow<'_, str>, PublishError> {
        Ok(AnnouncedEvent::of::<E>().subject(&self.subject).into())
    }

    fn key(&self) -> Option<Cow<'_, str>> {
        self.key.as_deref().map(Cow::Borrowed)
    }
}

/// The schema is written by hand, because the derive would need `E: JsonSchema`, and the schema does not depend on `E`.
#[cfg(feature = "schemars")]
impl<E> schemars::JsonSchema for Dead<E> {
    fn schema_name() -> Cow<'static, str> {
        Cow::Borrowed("Dead")
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "object",
            "properties": {
                "id": { "type": "string", "format": "uuid" },
                "event_type": { "type": "string" },
                "version": { "type": "integer", "minimum": 0, "maximum": u16::MAX },
                "subject": { "type": "string" },
                "key": { "type": ["string", "null"] },
                "service": { "type": "string" },
                "consumer": { "type": "string" },
                "reason": { "type": "string" },
                "error": { "type": "string" },
                "payload_base64": { "type": "string" },
            },
            "required": ["id", "event_type", "version", "subject", "service", "consumer", "reason"],
        })
    }
}

/// The names of an event from which those of its announcements follow.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct AnnouncedEvent {
    event_type: &'static str,
    filter: &'static str,
    dead_subject: Option<&'static str>,
}

impl AnnouncedEvent {
    pub(crate) const fn of<E: IntegrationEvent>() -> Self {
        Self {
            event_type: E::TYPE,
            filter: E::SUBJECT,
            dead_subject: E::DEAD_SUBJECT,
        }
    }

    /// Returns the type of the announcements.
    pub(crate) fn event_type(&self) -> String {
        announcement_type(self.event_type)
    }

    /// Returns the names of the announcement of a message that has arrived on the subject `received`.
    pub(crate) fn names(&self, received: &str) -> AnnouncementNames {
        AnnouncementNames {
            event_type: self.event_type(),
            subject: self.subject(received),
            filter: self.filter(),
        }
    }

    /// Returns the filter that matches the subjects of all announcements.
    pub(crate) fn filter(&self) -> String {
        self.subject(self.filter)
    }

    /// Returns the subject of the announcement of a message that has arrived on `received`.
    fn subject(&self, received: &str) -> String {
        match self.dead_subject {
            Some(subject) => subject.to_owned(),
            // The values of fields stay in the subject, so that `Consumer::subjects` can divide the announcements too.
            None if self.filter.contains('*') => format!("{received}{SUFFIX}"),
            None => format!("{}{SUFFIX}", self.filter),
        }
    }
}

/// The type and the subject of one announcement.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AnnouncementNames {
    pub(crate) event_type: String,
    pub(crate) subject: String,
    /// The filter that matches the subjects of all announcements of the event.
    pub(crate) filter: String,
}

/// A text that is followed by [`SUFFIX`], joined at compile time. `concat!` cannot take the constants of a generic type.
struct Suffixed {
    bytes: [u8; subject::MAX_LEN + SUFFIX.len()],
    length: usize,
}

impl Suffixed {
    const fn new(text: &str) -> Self {
        let mut bytes = [0; subject::MAX_LEN + SUFFIX.len()];
        let (start, rest) = bytes.split_at_mut(text.len());
        start.copy_from_slice(text.as_bytes());
        let (end, _) = rest.split_at_mut(SUFFIX.len());
        end.copy_from_slice(SUFFIX.as_bytes());
        Self {
            bytes,
            length: text.len() + SUFFIX.len(),
        }
    }

    const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(text) => text,
            // Two texts in UTF-8 are also UTF-8 together.
            Err(_) => SUFFIX,
        }
    }
}

impl<E> Deref for Dead<E> {
    type Target = DeadMessage;

    fn deref(&self) -> &DeadMessage {
        &self.message
    }
}

impl<E> Clone for Dead<E> {
    fn clone(&self) -> Self {
        Self {
            message: self.message.clone(),
            event: PhantomData,
        }
    }
}

impl<E> fmt::Debug for Dead<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}

impl fmt::Debug for DeadMessage {
    /// Shows no payload, because it can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeadMessage")
            .field("id", &self.id)
            .field("event_type", &self.event_type)
            .field("service", &self.service)
            .field("consumer", &self.consumer)
            .field("reason", &self.reason)
            .finish_non_exhaustive()
    }
}
