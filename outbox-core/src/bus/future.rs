//! Defines the future that `publish` returns.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt, future::BoxFuture};
use uuid::Uuid;

use crate::error::PublishError;

/// Writes an event into a transaction when it is awaited.
///
/// Returned by [`Bus::publish`](struct.Bus.html#method.publish). A named type gives better compile errors than `impl Future`.
#[must_use = "the event is written when this is awaited"]
pub struct Publishing<'a, T = Uuid>(BoxFuture<'a, Result<T, PublishError>>);

impl<'a, T: Send + 'a> Publishing<'a, T> {
    pub(crate) fn new(work: impl Future<Output = Result<T, PublishError>> + Send + 'a) -> Self {
        Self(work.boxed())
    }
}

impl<T> Future for Publishing<'_, T> {
    type Output = Result<T, PublishError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl<T> fmt::Debug for Publishing<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publishing").finish_non_exhaustive()
    }
}
