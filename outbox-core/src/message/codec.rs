//! Defines the formats of payloads: JSON, Protobuf, and your own.

use std::fmt;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    media_type::{self, read_json},
    sorted_maps::Sorted,
};

/// Writes and reads the payload of the event `E`. An event chooses its codec with `#[event(codec = ..)]`.
///
/// ```
/// # extern crate outbox_core as outbox;
/// use outbox::{IntegrationEvent, codec::{Codec, CodecError}};
///
/// #[derive(IntegrationEvent)]
/// #[event(subject = "shop.notes.added", codec = PlainText)]
/// struct NoteAdded(String);
///
/// struct PlainText;
///
/// impl Codec<NoteAdded> for PlainText {
///     const CONTENT_TYPE: &'static str = "text/plain";
///
///     fn encode(note: &NoteAdded) -> Result<Vec<u8>, CodecError> {
///         Ok(note.0.clone().into_bytes())
///     }
///
///     fn decode(payload: &[u8]) -> Result<NoteAdded, CodecError> {
///         let text = str::from_utf8(payload).map_err(|_| CodecError::new("it is not UTF-8"))?;
///         Ok(NoteAdded(text.to_owned()))
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a codec for `{E}`",
    label = "expected `Json`, `Prost`, or a type that implements `Codec<{E}>`"
)]
pub trait Codec<E> {
    /// The media type of the payload, such as `application/json`. It is the message's `ce-datacontenttype`.
    ///
    /// A message with another media type becomes a dead letter, and is not decoded. Case and parameters are ignored. The
    /// usual names of JSON are equivalent, and so are those of Protobuf.
    const CONTENT_TYPE: &'static str;
    /// Whether `publish` can compare the values of two payloads, which it can only for [`Json`].
    #[doc(hidden)]
    const IS_COMPARABLE: bool = false;

    /// Describes a value of `event` that the payload `written` lacks, or that its decoded value does not write as `read`.
    #[doc(hidden)]
    fn find_loss(_event: &E, _written: &[u8], _read: Option<&[u8]>) -> Option<String> {
        None
    }

    /// Names the field of `event` that cannot be written, or that cannot be read from its payload `written`.
    #[doc(hidden)]
    fn locate_error(_event: &E, _written: Option<&[u8]>) -> Option<String> {
        None
    }

    /// Writes the payload.
    ///
    /// # Errors
    ///
    /// The event cannot be written in this format. `publish` then returns an error.
    fn encode(event: &E) -> Result<Vec<u8>, CodecError>;

    /// Writes the payload of an event with a given id. The inbox tells a copy by its bytes.
    #[doc(hidden)]
    fn encode_repeatably(event: &E) -> Result<Vec<u8>, CodecError> {
        Self::encode(event)
    }

    /// Reads the payload.
    ///
    /// # Errors
    ///
    /// The bytes are not such an event. The message then becomes a dead letter.
    fn decode(payload: &[u8]) -> Result<E, CodecError>;
}

/// Why a [`Codec`] could not write or read a payload.
#[derive(Debug)]
pub struct CodecError(pub(crate) CodecFailure);

#[derive(Debug)]
pub(crate) enum CodecFailure {
    Text(String),
    /// An error of `serde_json`. Its text can quote values of the payload, which must stay out of logs. So outbox
    /// reports only parts of the error.
    Json(serde_json::Error),
}

impl CodecError {
    /// An error with this text. The text appears in logs and dead letters, so it must not quote the payload.
    pub fn new(reason: impl Into<String>) -> Self {
        Self(CodecFailure::Text(reason.into()))
    }
}

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            CodecFailure::Text(text) => f.write_str(text),
            CodecFailure::Json(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for CodecError {}

/// The default codec: JSON, for events that implement serde's `Serialize` and `Deserialize`.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Json;

impl<E: Serialize + DeserializeOwned> Codec<E> for Json {
    const CONTENT_TYPE: &'static str = media_type::JSON;
    #[doc(hidden)]
    const IS_COMPARABLE: bool = true;

    #[doc(hidden)]
    fn find_loss(event: &E, written: &[u8], read: Option<&[u8]>) -> Option<String> {
        super::round_trip::find_loss(event, written, read)
    }

    #[doc(hidden)]
    fn locate_error(event: &E, written: Option<&[u8]>) -> Option<String> {
        match written {
            Some(written) => super::round_trip::find_unreadable(event, written),
            None => super::round_trip::find_unwritable(event),
        }
    }

    #[doc(hidden)]
    fn encode_repeatably(event: &E) -> Result<Vec<u8>, CodecError> {
        serde_json::to_vec(&Sorted(event)).map_err(|error| CodecError(CodecFailure::Json(error)))
    }

    fn encode(event: &E) -> Result<Vec<u8>, CodecError> {
        serde_json::to_vec(event).map_err(|error| CodecError(CodecFailure::Json(error)))
    }

    fn decode(payload: &[u8]) -> Result<E, CodecError> {
        read_json(payload).map_err(|error| CodecError(CodecFailure::Json(error)))
    }
}

/// Protobuf, for events that implement `prost::Message` of prost 0.14. The content type is `application/protobuf`.
#[cfg(feature = "prost")]
#[cfg_attr(docsrs, doc(cfg(feature = "prost")))]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Prost;

#[cfg(feature = "prost")]
impl<E: prost::Message + Default> Codec<E> for Prost {
    const CONTENT_TYPE: &'static str = media_type::PROTOBUF;

    fn encode(event: &E) -> Result<Vec<u8>, CodecError> {
        Ok(event.encode_to_vec())
    }

    fn decode(payload: &[u8]) -> Result<E, CodecError> {
        // The whole text can be reported, because the errors of prost name fields and tags, and quote no values.
        E::decode(payload).map_err(|error| CodecError::new(error.to_string()))
    }
}
