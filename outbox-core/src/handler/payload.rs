//! This module defines the types that a message's payload can be decoded as.

use std::{any::type_name, ops::Deref};

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::info::EventRole;
use crate::{
    error::DecodeError,
    message::{
        dead::AnnouncedEvent, envelope::Envelope, event::IntegrationEvent, media_type::read_json,
        wire,
    },
};

/// A payload that a handler can take: an [`IntegrationEvent`], [`Json`] or [`Bytes`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an integration event",
    label = "this type cannot be handled",
    note = "add `#[derive(Serialize, Deserialize, IntegrationEvent)]` and `#[event(subject = \"..\")]` to `{Self}`",
    note = "for messages of other systems, take `Json<{Self}>` or `Bytes`, and add `subject = \"..\"` to `#[handler(..)]`"
)]
pub trait Payload: Sized + Send + 'static {
    /// The type and the subject of an event. `None` if the handler names the subject.
    const EVENT: Option<(&'static str, &'static str)> = None;
    /// The subject of an event with the names of its fields, such as `shop.{tenant}.orders.placed`.
    const SUBJECT_TEMPLATE: Option<&'static str> = None;
    /// The event whose dead letters can be announced. `None` if the payload is no event, or is an announcement.
    #[doc(hidden)]
    const ANNOUNCED_EVENT: Option<AnnouncedEvent> = None;
    /// This is `false` if the messages never have an ordering key.
    #[doc(hidden)]
    const CAN_HAVE_KEY: bool = true;
    /// What the event has to do with requests.
    #[doc(hidden)]
    const ROLE: EventRole = EventRole::Plain;

    /// Returns the versions that this type can decode, each with its content type. The list is empty if the type is not
    /// an event.
    #[must_use]
    fn versions() -> Vec<(u16, &'static str)> {
        Vec::new()
    }

    /// Decodes the payload of a message.
    ///
    /// # Errors
    ///
    /// The bytes are not a value of this type.
    fn from_message(message: &Envelope<Bytes>) -> Result<Self, DecodeError>;
}

#[diagnostic::do_not_recommend]
impl<E: IntegrationEvent> Payload for E {
    const EVENT: Option<(&'static str, &'static str)> = Some((E::TYPE, E::SUBJECT));
    const SUBJECT_TEMPLATE: Option<&'static str> = Some(<E as IntegrationEvent>::SUBJECT_TEMPLATE);
    const ANNOUNCED_EVENT: Option<AnnouncedEvent> = if E::IS_ANNOUNCEMENT {
        None
    } else {
        Some(AnnouncedEvent::of::<E>())
    };
    const CAN_HAVE_KEY: bool = E::HAS_KEY;
    const ROLE: EventRole = if E::ANNOUNCES_REQUEST {
        EventRole::FailedRequest
    } else if E::REPLY_TYPE.is_some() {
        EventRole::Request
    } else {
        EventRole::Plain
    };

    fn versions() -> Vec<(u16, &'static str)> {
        wire::readable_versions::<E>()
    }

    fn from_message(message: &Envelope<Bytes>) -> Result<Self, DecodeError> {
        wire::decode_event(message)
    }
}

#[diagnostic::do_not_recommend]
impl Payload for Bytes {
    fn from_message(message: &Envelope<Bytes>) -> Result<Self, DecodeError> {
        Ok(message.payload.clone())
    }
}

/// A handler's first argument: the JSON payload of any message on the handler's `subject`.
///
/// The message's type, version and content type are not checked. A payload that is not a `T` becomes a dead letter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

#[diagnostic::do_not_recommend]
impl<T: DeserializeOwned + Send + 'static> Payload for Json<T> {
    fn from_message(message: &Envelope<Bytes>) -> Result<Self, DecodeError> {
        let value = read_json(&message.payload);
        value
            .map(Self)
            .map_err(|error| DecodeError::json(&format!("a `{}`", type_name::<T>()), &error))
    }
}

/// Calls the `id` or `key` function of a handler's attribute with the decoded payload. Returns `None` if the payload
/// cannot be decoded.
pub fn with_decoded<P: Payload, I: ToString>(
    message: &Envelope<Bytes>,
    function: impl FnOnce(&Envelope<P>) -> I,
) -> Option<String> {
    let payload = P::from_message(message).ok()?;
    Some(function(&message.with_payload(payload)).to_string())
}
