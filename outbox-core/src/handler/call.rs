//! A [`HandlerCall`] provides the values from which the arguments of a handler are created.

use std::{fmt, pin::Pin, sync::Arc};

use bytes::Bytes;
use http::Extensions;

use super::{
    Context, HandlerError, Payload, ReceivedMessage, StateMap, TransactionCell, info::HandlerInfo,
};
use crate::{bus::SagaEvents, message::envelope::Envelope};

/// A boxed future that borrows from the call.
pub type HandlerFuture<'a> = Pin<Box<dyn Future<Output = Result<(), HandlerError>> + Send + 'a>>;

/// The call of a handler. [`FromDelivery`](crate::FromDelivery) creates the handler's arguments from it.
#[derive(Clone, Copy)]
pub struct HandlerCall<'a> {
    /// The messages of the call. There is at least one.
    pub(crate) messages: &'a [ReceivedMessage],
    pub(crate) context: &'a Context,
    pub(crate) transaction: &'a TransactionCell,
    pub(crate) state: &'a StateMap,
    pub(crate) extensions: &'a Extensions,
    pub(crate) handler: &'a HandlerInfo,
    pub(crate) saga_events: &'a Arc<SagaEvents>,
}

impl fmt::Debug for HandlerCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerCall")
            .field("id", &self.envelope().id)
            .finish_non_exhaustive()
    }
}

impl<'a> HandlerCall<'a> {
    /// The message, with its payload not decoded. For a batch, the first message.
    #[must_use]
    pub fn envelope(&self) -> &'a Envelope<Bytes> {
        &self.messages[0].envelope
    }

    /// All messages: those of the batch, or the single one.
    pub fn envelopes(&self) -> impl Iterator<Item = &'a Envelope<Bytes>> {
        self.messages.iter().map(|message| &*message.envelope)
    }

    /// The delivery's context.
    #[must_use]
    pub const fn context(&self) -> &'a Context {
        self.context
    }

    /// The value of type `T` that was given to [`Runtime::state`](../struct.Runtime.html#method.state).
    ///
    /// # Errors
    ///
    /// The runtime has no value of this type. To get this error already when the runtime starts, implement
    /// [`FromDelivery::requirements`](crate::FromDelivery::requirements).
    pub fn state<T: 'static>(&self) -> Result<&'a T, HandlerError> {
        self.state.get().ok_or_else(HandlerError::no_state::<T>)
    }

    /// The values that layers have added to the delivery.
    #[must_use]
    pub const fn extensions(&self) -> &'a Extensions {
        self.extensions
    }

    /// Decodes the payload as `E`.
    ///
    /// # Errors
    ///
    /// [`HandlerErrorKind::Undecodable`](crate::HandlerErrorKind::Undecodable), or
    /// [`NewerVersion`](crate::HandlerErrorKind::NewerVersion), with the
    /// [`DecodeError`](crate::error::DecodeError) as its cause.
    pub fn event<E: Payload>(&self) -> Result<E, HandlerError> {
        decode(self.envelope())
    }

    /// Decodes the payload as `E` and returns it in its envelope.
    ///
    /// # Errors
    ///
    /// As [`event`](Self::event).
    pub fn envelope_of<E: Payload>(&self) -> Result<Envelope<E>, HandlerError> {
        enveloped(self.envelope())
    }

    /// Decodes all payloads of a batch.
    ///
    /// # Errors
    ///
    /// As [`event`](Self::event), for the first payload that cannot be decoded.
    pub fn events<E: Payload>(&self) -> Result<Vec<E>, HandlerError> {
        self.envelopes().map(decode).collect()
    }

    /// Decodes all payloads of a batch and returns them in their envelopes.
    ///
    /// # Errors
    ///
    /// As [`events`](Self::events).
    pub fn envelopes_of<E: Payload>(&self) -> Result<Vec<Envelope<E>>, HandlerError> {
        self.envelopes().map(enveloped).collect()
    }

    /// The handler's open transaction. `T` is SeaORM's `DatabaseTransaction`, or `AnyTransaction`, which also works in a
    /// handler that takes sqlx's transaction.
    ///
    /// # Errors
    ///
    /// There is no transaction, or its type is not `T`. A handler has no transaction if none of its arguments borrows
    /// one, or if its consumer has no inbox.
    pub fn tx<T: 'static>(&self) -> Result<&'a T, HandlerError> {
        let tx = self.transaction.get();
        tx.ok_or_else(HandlerError::no_transaction)
    }
}

fn decode<E: Payload>(envelope: &Envelope<Bytes>) -> Result<E, HandlerError> {
    E::from_message(envelope).map_err(HandlerError::undecodable)
}

fn enveloped<E: Payload>(envelope: &Envelope<Bytes>) -> Result<Envelope<E>, HandlerError> {
    let event = decode(envelope)?;
    Ok(envelope.with_payload(event))
}
