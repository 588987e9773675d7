//! Converts a stored message for an operator.

use outbox_core::broker::{BrokerError, FoundMessage, StreamPosition, WireMessage};

use crate::{
    api::{Api, Part, RawStreamMessage, origin},
    namespace::{self, Namespace},
};

/// Returns `None` if the message belongs to another namespace, or if its headers cannot be read.
pub(super) fn describe(
    namespace: &Namespace,
    stream: &str,
    stored: RawStreamMessage,
) -> Option<FoundMessage> {
    let origin = origin(stream.to_owned(), stored.sequence, stored.stored_at);
    FoundMessage::new(as_delivered(namespace, stored, &origin)?, origin)
}

/// Reads the message at `position`, with its payload.
pub(crate) async fn read(
    api: &Api,
    namespace: &Namespace,
    position: &StreamPosition,
) -> Result<Option<WireMessage>, BrokerError> {
    let StreamPosition {
        stream, sequence, ..
    } = position;
    let stored = api.message_at(stream, *sequence, Part::Whole).await;
    let stored = stored.map_err(|error| {
        error.while_doing(format_args!("read message {sequence} of stream `{stream}`"))
    })?;
    // A stream that was created again has other messages under the same sequences.
    let is_same = |stored: &RawStreamMessage| {
        origin(stream.clone(), stored.sequence, stored.stored_at) == *position
    };
    Ok(stored
        .filter(is_same)
        .and_then(|stored| as_delivered(namespace, stored, position)))
}

/// Returns the message as a consumer gets it, or `None` if it belongs to another namespace.
fn as_delivered(
    namespace: &Namespace,
    stored: RawStreamMessage,
    origin: &StreamPosition,
) -> Option<WireMessage> {
    let mut message = WireMessage {
        id: None,
        headers: stored.headers(),
        subject: stored.subject,
        payload: stored.payload,
    };
    // Other programs than outbox publish without the namespace header. For their messages, the subject's prefix decides
    // whether they are in the namespace.
    let is_inside = match message.headers.get(namespace::HEADER) {
        Some(recorded) => Some(recorded) == namespace.get(),
        None => namespace.strip(&message.subject).is_some(),
    };
    if !is_inside {
        return None;
    }
    // A message from another program may have no id, and a consumer then derives one. The same conversion runs here, so
    // that the operator sees the id that the consumer sees.
    message.subject = namespace.plain(&message.subject);
    outbox_core::foreign::normalize(&mut message, origin);
    Some(message)
}
