//! Defines the traits for events and for their ordering keys.

use std::borrow::Cow;

use super::codec::Codec;
use crate::error::{DecodeError, PublishError};

/// An event that other services can handle.
///
/// Implement it with `#[derive(IntegrationEvent)]`. The constants are the contract between services: keep them when you
/// rename the Rust type.
///
/// ```
/// # extern crate outbox_core as outbox;
/// use outbox::IntegrationEvent;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
/// #[event(subject = "shop.orders.placed", version = 1, key = order_id)]
/// struct OrderPlaced {
///     order_id: String,
///     total_cents: i64,
/// }
///
/// assert_eq!(OrderPlaced::TYPE, "shop.orders.placed");
/// let event = OrderPlaced { order_id: "o-1".into(), total_cents: 990 };
/// assert_eq!(event.key().as_deref(), Some("o-1"));
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an integration event",
    label = "this type cannot be published or handled",
    note = "add `#[derive(Serialize, Deserialize, IntegrationEvent)]` and `#[event(subject = \"..\")]` to `{Self}`"
)]
pub trait IntegrationEvent: Sized + Send + Sync + 'static {
    /// The format of the payload. The derive's default is [`Json`](crate::message::codec::Json).
    type Codec: Codec<Self>;

    /// The name of the event on the wire (the CloudEvents `type`). The derive's default is the subject without its
    /// placeholders for fields, such as `{tenant}`.
    const TYPE: &'static str;
    /// The version of the payload's shape, from 1.
    const VERSION: u16;
    /// The NATS subject that the event is published on. If the subject contains values of the event's fields, this is
    /// the filter with `*` for each value: `shop.*.orders.placed`.
    const SUBJECT: &'static str;
    /// The subject with the names of its fields, as it appears in descriptions of the event:
    /// `shop.{tenant}.orders.placed`.
    const SUBJECT_TEMPLATE: &'static str = Self::SUBJECT;
    /// The subject on which consumers [announce](crate::Dead) the dead letters of this event. With `None`, that is the
    /// event's subject followed by `.dead`.
    const DEAD_SUBJECT: Option<&'static str> = None;
    /// Whether the event needs no consumer. Otherwise the broker in the database keeps an event that no consumer takes,
    /// and reports it.
    const MAY_GO_UNREAD: bool = false;
    /// Whether decoding may lose or change a value of the payload. Otherwise `publish` refuses such an event.
    const LOSSY: bool = false;
    /// The [`TYPE`](Self::TYPE) of the reply, if the event is a [`Request`](crate::Request). Only with this value can
    /// the event be the step of a saga.
    const REPLY_TYPE: Option<&'static str> = None;
    /// This is `false` if [`key`](Self::key) always returns `None`. Such an event cannot start a saga.
    #[doc(hidden)]
    const HAS_KEY: bool = true;
    /// This is `true` for `Dead`. A dead announcement is not announced, so announcements cause no loop.
    #[doc(hidden)]
    const IS_ANNOUNCEMENT: bool = false;
    /// This is `true` for the `Dead` of a request.
    #[doc(hidden)]
    const ANNOUNCES_REQUEST: bool = false;

    /// The subject of this event, with the values of its fields: `shop.acme.orders.placed`.
    ///
    /// # Errors
    ///
    /// A field's value cannot be part of a subject, for example because it is empty or has a dot. The error names the
    /// field.
    fn subject(&self) -> Result<Cow<'_, str>, PublishError> {
        Ok(Cow::Borrowed(Self::SUBJECT))
    }

    /// The ordering key. Events with the same key are published in the order of their transactions.
    ///
    /// An event without a key has no order.
    fn key(&self) -> Option<Cow<'_, str>> {
        None
    }

    /// The media type of a payload of this `version`. An older version can have another codec.
    #[must_use]
    fn content_type(version: u16) -> &'static str {
        let _ = version;
        <Self::Codec as Codec<Self>>::CONTENT_TYPE
    }

    /// Reads a payload that was written as an older `version` of this event.
    ///
    /// The derive generates this method from `upcast_from = Older` and the `From` implementations. It is never called
    /// with [`Self::VERSION`](Self::VERSION).
    ///
    /// # Errors
    ///
    /// [`DecodeError`] with the kind `UnknownVersion` if this type knows no such version, or
    /// `Payload` if the bytes are not a payload of that version.
    fn upcast(version: u16, payload: &[u8]) -> Result<Self, DecodeError> {
        let _ = payload;
        Err(DecodeError::unknown_version(
            Self::TYPE,
            version,
            Self::VERSION,
        ))
    }
}

/// A type that can be an ordering key: strings, integers, UUIDs, and an `Option` of one of these, where `None` means no
/// key.
///
/// Implement it for your own type, to use the type in `#[event(key = field)]`:
///
/// ```
/// use std::borrow::Cow;
/// # extern crate outbox_core as outbox;
/// use outbox::OrderingKey;
///
/// struct OrderId(String);
///
/// impl OrderingKey for OrderId {
///     fn ordering_key(&self) -> Option<Cow<'_, str>> {
///         self.0.ordering_key()
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an ordering key",
    label = "expected a string, an integer, a `Uuid`, or an `Option` of one of these",
    note = "write `key = method()` with a method that returns one of these, or implement `OrderingKey` for `{Self}`"
)]
pub trait OrderingKey {
    /// The key as text; `None` if there is none.
    fn ordering_key(&self) -> Option<Cow<'_, str>>;
}

impl OrderingKey for str {
    fn ordering_key(&self) -> Option<Cow<'_, str>> {
        Some(Cow::Borrowed(self))
    }
}

impl OrderingKey for String {
    fn ordering_key(&self) -> Option<Cow<'_, str>> {
        Some(Cow::Borrowed(self))
    }
}

impl OrderingKey for Cow<'_, str> {
    fn ordering_key(&self) -> Option<Cow<'_, str>> {
        Some(Cow::Borrowed(self))
    }
}

impl<K: OrderingKey + ?Sized> OrderingKey for &K {
    fn ordering_key(&self) -> Option<Cow<'_, str>> {
        (**self).ordering_key()
    }
}

impl<K: OrderingKey + ?Sized> OrderingKey for Box<K> {
    fn ordering_key(&self) -> Option<Cow<'_, str>> {
        (**self).ordering_key()
    }
}

impl<K: OrderingKey> OrderingKey for Option<K> {
    fn ordering_key(&self) -> Option<Cow<'_, str>> {
        self.as_ref().and_then(OrderingKey::ordering_key)
    }
}

macro_rules! key_by_display {
    ($($ty:ty),* $(,)?) => {$(
        impl OrderingKey for $ty {
            fn ordering_key(&self) -> Option<Cow<'_, str>> {
                Some(Cow::Owned(self.to_string()))
            }
        }
    )*};
}

key_by_display!(
    u8,
    u16,
    u32,
    u64,
    u128,
    usize,
    i8,
    i16,
    i32,
    i64,
    i128,
    isize,
    uuid::Uuid
);
