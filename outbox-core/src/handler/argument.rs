//! This module defines the arguments that a handler waits for, and that have a step before the commit.
//!
//! The state of a saga is such an argument: it is locked and read before the call, and saved after the call. Other
//! arguments implement [`FromDelivery`], and are ready at once.

use std::{
    fmt,
    future::{Ready, ready},
};

use super::{
    FromDelivery, HandlerCall, HandlerError, Requirements, call::HandlerFuture, info::ArgumentRole,
};

/// An argument of a handler, other than the event and the transaction.
// The compiler reports this text and that of `FromDelivery`. It prints only one error if both texts are equal.
#[diagnostic::on_unimplemented(
    message = "a handler cannot take a `{Self}`",
    label = "expected a transaction such as `&DatabaseTransaction`, `Context`, or `State<T>`",
    note = "to take a `T` that was given to `Runtime::state`, write `outbox::State<T>`; axum's `State` does not work here",
    note = "to take a `T` that a layer has added, write `outbox::Extension<T>`",
    note = "to take the state of a saga, derive `SagaState` for it, and write `Saga<T>`, or `NewSaga<T>` to start the saga",
    note = "to take something else from the message, implement `FromDelivery` for your own type"
)]
pub trait HandlerArgument<'a>: Sized {
    /// What the argument means for the handler's consumer.
    const ROLE: ArgumentRole = ArgumentRole::Plain;

    /// The future of [`load`](Self::load).
    type Loading: Future<Output = Result<Option<LoadedArgument<'a, Self>>, HandlerError>>;

    /// Creates the argument. With `None`, the handler is not called, and the message counts as handled.
    fn load(call: HandlerCall<'a>) -> Self::Loading;

    /// Declares what [`load`](Self::load) needs.
    fn requirements(_: &mut Requirements) {}
}

#[diagnostic::do_not_recommend]
impl<'a, T: FromDelivery<'a>> HandlerArgument<'a> for T {
    const ROLE: ArgumentRole = <T as FromDelivery<'a>>::ROLE;

    type Loading = Ready<Result<Option<LoadedArgument<'a, T>>, HandlerError>>;

    fn load(call: HandlerCall<'a>) -> Self::Loading {
        ready(T::from_delivery(&call).map(|value| Some(LoadedArgument::new(value))))
    }

    fn requirements(required: &mut Requirements) {
        <T as FromDelivery<'a>>::requirements(required);
    }
}

/// The value of an argument, with the step that follows the handler.
#[derive(Debug)]
pub struct LoadedArgument<'a, T> {
    /// The value that the handler gets.
    pub value: T,
    /// The step that runs after the handler has returned `Ok`.
    pub before_commit: BeforeCommit<'a>,
}

impl<T> LoadedArgument<'_, T> {
    /// Creates an argument without a step before the commit.
    pub const fn new(value: T) -> Self {
        Self {
            value,
            before_commit: BeforeCommit(None),
        }
    }
}

/// Work in the handler's transaction, after the handler has returned `Ok`. It counts towards the handler's time-out.
pub struct BeforeCommit<'a>(Option<HandlerFuture<'a>>);

impl<'a> BeforeCommit<'a> {
    pub(super) const NOTHING: Self = Self(None);

    /// Creates a step. `work` is dropped without a poll if the handler fails.
    pub fn new(work: impl Future<Output = Result<(), HandlerError>> + Send + 'a) -> Self {
        Self(Some(Box::pin(work)))
    }

    /// Runs the step.
    ///
    /// # Errors
    ///
    /// The error has the same effect as an error of the handler.
    pub async fn run(self) -> Result<(), HandlerError> {
        match self.0 {
            Some(work) => work.await,
            None => Ok(()),
        }
    }
}

impl fmt::Debug for BeforeCommit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BeforeCommit").finish_non_exhaustive()
    }
}
