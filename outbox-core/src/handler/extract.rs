//! This module defines how the arguments of a handler are created from the delivery.

use std::{any::type_name, ops::Deref};

use super::{ArgumentRole, Context, HandlerCall, HandlerError, Payload, Requirements};
use crate::message::envelope::Envelope;

/// An argument of a handler that is created from the delivery.
///
/// [`Context`] and [`State<T>`] implement it. Implement it for your own types to shorten handlers:
///
/// ```
/// # mod outbox { pub use outbox_core::{self as extract, HandlerError}; }
/// use outbox::{HandlerError, extract::{FromDelivery, HandlerCall}};
///
/// /// The user on whose behalf a message was published.
/// struct User(String);
///
/// impl FromDelivery<'_> for User {
///     fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
///         match call.envelope().headers.get("user") {
///             Some(user) => Ok(Self(user.to_owned())),
///             None => Err(HandlerError::reject("the message has no `user` header")),
///         }
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "a handler cannot take a `{Self}`",
    label = "expected a transaction such as `&DatabaseTransaction`, `Context`, or `State<T>`",
    note = "to take a `T` that was given to `Runtime::state`, write `outbox::State<T>`; axum's `State` does not work here",
    note = "to take a `T` that a layer has added, write `outbox::Extension<T>`",
    note = "to take the state of a saga, derive `SagaState` for it, and write `Saga<T>`, or `NewSaga<T>` to start the saga",
    note = "to take something else from the message, implement `FromDelivery` for your own type"
)]
pub trait FromDelivery<'a>: Sized {
    /// Creates the argument.
    ///
    /// # Errors
    ///
    /// The error is treated like an error of the handler: it retries or rejects the message.
    fn from_delivery(call: &HandlerCall<'a>) -> Result<Self, HandlerError>;

    /// Declares what [`from_delivery`](Self::from_delivery) needs. The runtime checks this when it starts.
    fn requirements(_: &mut Requirements) {}

    #[doc(hidden)]
    const ROLE: ArgumentRole = ArgumentRole::Plain;
}

/// The first argument of a handler: the event, the event in its [`Envelope`], or a `Vec` of either.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an integration event",
    label = "a handler's first argument is the event, or the event in its envelope",
    note = "add `#[derive(Serialize, Deserialize, IntegrationEvent)]` and `#[event(subject = \"..\")]` to `{Self}`"
)]
pub trait EventArgument: Sized {
    /// The event.
    type Event: Payload;

    /// Decodes the payload.
    ///
    /// # Errors
    ///
    /// As [`HandlerCall::event`].
    fn take(call: &HandlerCall<'_>) -> Result<Self, HandlerError>;
}

#[doc(hidden)]
#[diagnostic::do_not_recommend]
impl<E: Payload> EventArgument for E {
    type Event = E;

    fn take(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        call.event()
    }
}

#[doc(hidden)]
impl<E: Payload> EventArgument for Envelope<E> {
    type Event = E;

    fn take(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        call.envelope_of()
    }
}

impl<E: Payload> EventArgument for Vec<E> {
    type Event = E;

    fn take(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        call.events()
    }
}

impl<E: Payload> EventArgument for Vec<Envelope<E>> {
    type Event = E;

    fn take(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        call.envelopes_of()
    }
}

impl FromDelivery<'_> for Context {
    #[doc(hidden)]
    const ROLE: ArgumentRole = ArgumentRole::DescribesMessage;

    fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        Ok(call.context().clone())
    }
}

/// The transaction that a handler borrows.
///
/// Every type implements this trait, so a wrong transaction type is found only when the runtime starts. The crate
/// `outbox` uses another trait, which only transactions implement, so that the compiler finds a wrong type.
pub trait BorrowedTransaction: Sized + 'static {
    /// Borrows the transaction from the call.
    ///
    /// # Errors
    ///
    /// As [`HandlerCall::tx`].
    fn borrow<'a>(call: &HandlerCall<'a>) -> Result<&'a Self, HandlerError> {
        call.tx()
    }

    /// Asks the inbox for this transaction.
    fn requirements(required: &mut Requirements) {
        required.transaction::<Self>();
    }
}

impl<T: 'static> BorrowedTransaction for T {}

/// A handler argument: the value of type `T` that was passed to [`Runtime::state`](struct.Runtime.html#method.state).
#[derive(Debug, Clone, Copy, Default)]
pub struct State<T>(pub T);

impl<T> Deref for State<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// A handler argument like [`State`], for a pool of connections beside the handler's transaction.
///
/// A write through the pool commits at once, and **repeats** with each attempt of the message. So the start refuses a handler that
/// takes a transaction and a pool as `State`. Take the pool as `MayRepeat` if the handler only reads through it, or if its writes
/// must outlast a failed attempt.
#[derive(Debug, Clone, Copy, Default)]
pub struct MayRepeat<T>(pub T);

impl<T> Deref for MayRepeat<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone + 'static> FromDelivery<'_> for MayRepeat<T> {
    fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        call.state().cloned().map(Self)
    }

    fn requirements(required: &mut Requirements) {
        required.state::<T>();
    }
}

impl<T: Clone + 'static> FromDelivery<'_> for State<T> {
    fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        call.state().cloned().map(Self)
    }

    fn requirements(required: &mut Requirements) {
        required.state_argument::<T>();
    }
}

/// A handler argument: the value of type `T` that a layer has put into the [extensions](crate::Delivery::extensions_mut) of the
/// delivery.
///
/// The attempt fails if no layer has added a `T`. Take `Option<Extension<T>>` if the value can be missing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extension<T>(pub T);

impl<T> Deref for Extension<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone + Send + Sync + 'static> FromDelivery<'_> for Option<Extension<T>> {
    fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        Ok(call.extensions().get().cloned().map(Extension))
    }
}

impl<T: Clone + Send + Sync + 'static> FromDelivery<'_> for Extension<T> {
    fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        Option::from_delivery(call)?.ok_or_else(|| {
            HandlerError::retry(format!(
                "the handler takes `Extension<{}>`, and no layer has added that type: add a layer that calls \
                 `delivery.extensions_mut().insert(..)`",
                type_name::<T>()
            ))
        })
    }
}
