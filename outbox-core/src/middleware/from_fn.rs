//! This module creates layers from async functions.

use std::{
    error::Error,
    fmt,
    iter::successors,
    marker::PhantomData,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use tower::{Layer, Service, load_shed::error::Overloaded};

use super::{
    boxed::BoxedService,
    delivery::{Delivery, DeliveryOutcome},
    error::{DeliveryError, DeliveryErrorKind, NotReady},
    transactional::{HandledDelivery, TransactionalDelivery},
};
use crate::{
    error::{BoxError, find},
    handler::HandlerError,
};

/// Creates a layer from an async function, as axum's `middleware::from_fn` does.
///
/// The type of the first argument says where the layer fits: [`Delivery`] around the inbox, [`TransactionalDelivery`]
/// inside it.
///
/// ```
/// # use outbox_core::{BoxError, Consumer, Delivery, DeliveryOutcome, Rejection, middleware::{self, Next}};
/// async fn require_tenant(delivery: Delivery, next: Next) -> Result<DeliveryOutcome, BoxError> {
///     if delivery.tenant().is_none() {
///         return Err(Rejection::new("the message has no tenant").into());
///     }
///     next.run(delivery).await
/// }
///
/// # fn example(consumer: Consumer) -> Consumer {
/// consumer.layer(middleware::from_fn(require_tenant))
/// # }
/// ```
///
/// The function can return each error type that a handler can, and its error has the same effect. `anyhow` has no `?` for a
/// `BoxError`, so write `next.run(delivery).await.map_err(anyhow::Error::from_boxed)` there.
pub const fn from_fn<F, R, Fut, E>(function: F) -> FromFnLayer<F, R>
where
    F: FnMut(R, Next<R>) -> Fut,
    R: LayerRequest,
    Fut: Future<Output = Result<R::Response, E>>,
    E: Into<HandlerError>,
{
    FromFnLayer {
        function,
        request: PhantomData,
    }
}

/// The request of a layer: [`Delivery`] or [`TransactionalDelivery`].
pub trait LayerRequest: 'static {
    /// The response to this request.
    type Response: 'static;
}

impl LayerRequest for Delivery {
    type Response = DeliveryOutcome;
}

impl LayerRequest for TransactionalDelivery {
    type Response = HandledDelivery;
}

/// The rest of the stack, including the handler.
#[derive(Debug)]
pub struct Next<R: LayerRequest = Delivery> {
    service: BoxedService<R, R::Response>,
    failure: Arc<OnceLock<InnerFailure>>,
}

/// What the executor must know of an error that a layer has got. `anyhow` and other wrappers hide the error's type.
#[derive(Debug)]
struct InnerFailure {
    text: String,
    /// This is `None` if a layer has refused the call.
    kind: Option<DeliveryErrorKind>,
}

impl InnerFailure {
    fn of(error: &BoxError) -> Option<Self> {
        let is_refusal = error.is::<NotReady>() || error.is::<Overloaded>();
        let kind = error.downcast_ref().map(DeliveryError::kind);
        (is_refusal || kind.is_some()).then(|| Self {
            text: error.to_string(),
            kind,
        })
    }

    /// Gives the layer's `error` the type of this failure, if `error` only wraps it.
    fn restore(&self, error: BoxError) -> BoxError {
        let first: &(dyn Error + 'static) = error.as_ref();
        let is_visible = find::<DeliveryError>(first).is_some()
            || find::<NotReady>(first).is_some()
            || find::<Overloaded>(first).is_some();
        let mut chain = successors(Some(first), |error| (*error).source());
        if is_visible || !chain.any(|error| error.to_string() == self.text) {
            return error;
        }
        match self.kind {
            Some(kind) => DeliveryError::new(kind, error).into(),
            None => NotReady(error).into(),
        }
    }
}

impl<R: LayerRequest> Next<R> {
    /// Calls the rest of the stack.
    ///
    /// # Errors
    ///
    /// A [`DeliveryError`](super::DeliveryError) of the handler or the inbox, or the error of another layer.
    pub async fn run(mut self, request: R) -> Result<R::Response, BoxError> {
        self.service.call(request).await.inspect_err(|error| {
            if let Some(failure) = InnerFailure::of(error) {
                self.failure.get_or_init(|| failure);
            }
        })
    }
}

/// The layer that [`from_fn`] creates.
// The request is a part of the type, so that the compiler's error for a wrong position is ours.
pub struct FromFnLayer<F, R = Delivery> {
    function: F,
    request: PhantomData<fn(R)>,
}

impl<F: Clone, R> Clone for FromFnLayer<F, R> {
    fn clone(&self) -> Self {
        Self {
            function: self.function.clone(),
            request: PhantomData,
        }
    }
}

impl<F: Clone, R, T> Layer<T> for FromFnLayer<F, R> {
    type Service = FromFn<F, T, R>;

    fn layer(&self, inner: T) -> FromFn<F, T, R> {
        FromFn {
            layer: self.clone(),
            inner,
        }
    }
}

/// The service of a [`FromFnLayer`].
pub struct FromFn<F, T, R = Delivery> {
    layer: FromFnLayer<F, R>,
    inner: T,
}

impl<F: Clone, T: Clone, R> Clone for FromFn<F, T, R> {
    fn clone(&self) -> Self {
        self.layer.layer(self.inner.clone())
    }
}

impl<F, R, T, Fut, E> Service<R> for FromFn<F, T, R>
where
    F: FnMut(R, Next<R>) -> Fut,
    R: LayerRequest,
    Fut: Future<Output = Result<R::Response, E>> + Send + 'static,
    E: Into<HandlerError>,
    T: Service<R, Response = R::Response, Error: Into<BoxError>, Future: Send + 'static>
        + Clone
        + Send
        + 'static,
{
    type Response = R::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<R::Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let failure = Arc::<OnceLock<InnerFailure>>::default();
        let next = Next {
            service: BoxedService::take_ready(&mut self.inner),
            failure: Arc::clone(&failure),
        };
        let running = (self.layer.function)(request, next);
        Box::pin(async move {
            running.await.map_err(|error| {
                let error = error.into().into_boxed();
                match failure.get() {
                    Some(failure) => failure.restore(error),
                    None => error,
                }
            })
        })
    }
}

impl<F, R> fmt::Debug for FromFnLayer<F, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FromFnLayer").finish_non_exhaustive()
    }
}

impl<F, T, R> fmt::Debug for FromFn<F, T, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FromFn").finish_non_exhaustive()
    }
}
