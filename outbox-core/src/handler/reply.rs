//! This module defines what a handler can return, and publishes the replies to requests.

use std::{
    fmt,
    future::{Ready, ready},
    marker::PhantomData,
};

use serde::{Deserialize, Serialize};

use super::{
    ArgumentRole, BeforeCommit, Context, HandlerArgument, HandlerCall, HandlerError,
    LoadedArgument, SagaCall, stored_request::StoredRequest,
};
use crate::{
    bus::{PublishOptions, Publishing},
    message::{
        event::IntegrationEvent,
        request::{Request, ReturnAddress},
        taken_request::RequestFailure,
    },
    store::{PublishTx, Store},
};

/// The return type of a handler of `E`: a `Result` whose error converts into [`HandlerError`].
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{Self}`",
    label = "expected `Result<(), HandlerError>`",
    note = "instead of `HandlerError` it can be any other error, such as `anyhow::Error`",
    note = "to return a reply, name its type in the `#[event(..)]` of `{E}`: `reply = TheReply`"
)]
pub trait HandlerReturn<E> {
    /// Whether the handler returns the reply to its event.
    const REPLIES: bool;

    /// Converts the handler's result into the step that publishes the reply, if there is one.
    ///
    /// # Errors
    ///
    /// The handler's error.
    fn into_step(self, call: HandlerCall<'_>) -> Result<BeforeCommit<'_>, HandlerError>;
}

#[diagnostic::do_not_recommend]
impl<E, T: HandlerOutput<E>, F: Into<HandlerError>> HandlerReturn<E> for Result<T, F> {
    const REPLIES: bool = T::IS_REPLY;

    fn into_step(self, call: HandlerCall<'_>) -> Result<BeforeCommit<'_>, HandlerError> {
        Ok(self.map_err(Into::into)?.into_step(call))
    }
}

/// The value with which a handler of `E` succeeds: `()`, or the reply to `E`.
pub trait HandlerOutput<E> {
    /// Whether the value is a reply.
    const IS_REPLY: bool;

    /// Returns the step that publishes the reply, if the value is one.
    fn into_step(self, call: HandlerCall<'_>) -> BeforeCommit<'_>;
}

impl<E> HandlerOutput<E> for () {
    const IS_REPLY: bool = false;

    fn into_step(self, _: HandlerCall<'_>) -> BeforeCommit<'_> {
        BeforeCommit::NOTHING
    }
}

impl<Q: Request<Reply = R>, R: IntegrationEvent> HandlerOutput<Q> for R {
    const IS_REPLY: bool = true;

    fn into_step(self, call: HandlerCall<'_>) -> BeforeCommit<'_> {
        let address = ReturnAddress::of_request(call.envelope());
        let options = PublishOptions::new().in_reply_to(&address);
        BeforeCommit::new(call.context().publish_in_own_transaction(&self, options))
    }
}

/// An argument of a handler that replies to the request `Q` later, instead of returning the reply.
///
/// Store the value, for example in the state of a saga. A later handler calls [`reply`](Self::reply) or
/// [`fail`](Self::fail). If the request becomes a dead letter, that failure is its outcome.
///
/// If the handler also takes a saga, the request gets exactly one outcome. The saga's end fails the request if it has
/// none yet, and a second outcome is not published.
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct ReplyTo<Q> {
    request: StoredRequest,
    #[serde(skip)]
    event: PhantomData<fn() -> Q>,
}

impl<Q: Request> ReplyTo<Q> {
    /// Publishes the reply in the handler's transaction `tx`, with the request's correlation id. The asker gets only the
    /// first outcome of a request.
    ///
    /// # Errors
    ///
    /// As [`Context::publish`].
    pub fn reply<'a, S: Store>(
        &self,
        cx: &'a Context,
        tx: impl PublishTx<'a, S>,
        reply: &Q::Reply,
    ) -> Publishing<'a> {
        cx.publish_with(
            tx,
            reply,
            PublishOptions::new().answering(&self.request.taken::<Q>(cx)),
        )
    }

    /// Fails the request in the handler's transaction `tx`. There is no dead letter.
    ///
    /// This publishes [`Dead<Q>`](crate::Dead) with the reason `failed` and the error `why`. Each service that can read
    /// the subject of that event sees the text.
    ///
    /// # Errors
    ///
    /// As [`Context::publish`].
    pub fn fail<'a, S: Store>(
        &self,
        cx: &'a Context,
        tx: impl PublishTx<'a, S>,
        why: impl Into<String>,
    ) -> Publishing<'a> {
        cx.fail_request(
            tx,
            &self.request.taken::<Q>(cx),
            RequestFailure::OnPurpose(why.into()),
        )
    }
}

#[doc(hidden)]
impl<'a, Q: Request> HandlerArgument<'a> for ReplyTo<Q> {
    const ROLE: ArgumentRole = ArgumentRole::ReplyTo(Q::TYPE);

    type Loading = Ready<Result<Option<LoadedArgument<'a, Self>>, HandlerError>>;

    fn load(call: HandlerCall<'a>) -> Self::Loading {
        let request = SagaCall(call).taken_request().ok_or_else(|| {
            HandlerError::retry("the handler takes `ReplyTo`, and its event is no request")
        });
        ready(request.map(|request| {
            Some(LoadedArgument::new(Self {
                request: StoredRequest::Taken(Box::new(request)),
                event: PhantomData,
            }))
        }))
    }
}

impl<Q> Clone for ReplyTo<Q> {
    fn clone(&self) -> Self {
        Self {
            request: self.request.clone(),
            event: PhantomData,
        }
    }
}

impl<Q> fmt::Debug for ReplyTo<Q> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplyTo")
            .field(&self.request.address())
            .finish()
    }
}
