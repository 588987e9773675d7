//! This module erases the types of services, and defines which layers and stacks a consumer accepts.

use std::{
    fmt,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use tower::{Layer, Service, ServiceExt, util::BoxCloneService};

use super::{Delivery, DeliveryOutcome, HandledDelivery, TransactionalDelivery};
use crate::error::BoxError;

/// A boxed service, which a layer of a [`Consumer`](crate::Consumer) wraps.
pub struct BoxedService<Request, Response>(BoxCloneService<Request, Response, BoxError>);

/// The service that a layer of [`Consumer::layer`](crate::Consumer::layer) wraps. It contains the inbox and the
/// handlers.
pub type DeliveryService = BoxedService<Delivery, DeliveryOutcome>;

/// The service that a layer of [`Consumer::layer_in_transaction`](crate::Consumer::layer_in_transaction) wraps. It
/// contains the handlers.
pub type TransactionService = BoxedService<TransactionalDelivery, HandledDelivery>;

impl<Request: 'static, Response: 'static> BoxedService<Request, Response> {
    pub(crate) fn new<T>(service: T) -> Self
    where
        T: Service<Request, Response = Response, Error: Into<BoxError>, Future: Send + 'static>
            + Clone
            + Send
            + 'static,
    {
        Self(BoxCloneService::new(service.map_err(Into::into)))
    }

    /// Takes the instance for which `poll_ready` has succeeded, and leaves a clone. In tower, a clone of a ready
    /// service need not be ready.
    pub(super) fn take_ready<T>(service: &mut T) -> Self
    where
        T: Service<Request, Response = Response, Error: Into<BoxError>, Future: Send + 'static>
            + Clone
            + Send
            + 'static,
    {
        let clone = service.clone();
        Self::new(std::mem::replace(service, clone))
    }
}

impl<Request, Response> Service<Request> for BoxedService<Request, Response> {
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.0.call(request)
    }
}

impl<Request, Response> Clone for BoxedService<Request, Response> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<Request, Response> fmt::Debug for BoxedService<Request, Response> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoxedService").finish_non_exhaustive()
    }
}

/// A layer around the inbox. Every [`tower::Layer`] implements it if its service takes a [`Delivery`], returns a
/// [`DeliveryOutcome`], and is `Clone + Send`.
#[diagnostic::on_unimplemented(
    message = "this is no layer for `.layer(..)`, which wraps the inbox",
    label = "expected a `tower::Layer` whose service takes a `Delivery`",
    note = "for `prepare(..)`, and for a layer that takes a `TransactionalDelivery`, use `.layer_in_transaction(..)`",
    note = "its service must be a `Service<Delivery, Response = DeliveryOutcome> + Clone + Send + 'static`",
    note = "the service's error must convert into `BoxError`, and its future must be `Send + 'static`",
    note = "tower's `RateLimitLayer` does not fit: use `.rate_limit(calls, period)` on the consumer"
)]
pub trait DeliveryLayer: Send + 'static {
    /// Wraps `inner`.
    fn wrap(&self, inner: DeliveryService) -> DeliveryService;
}

#[diagnostic::do_not_recommend]
impl<L> DeliveryLayer for L
where
    L: Layer<DeliveryService> + Send + 'static,
    L::Service: Service<Delivery, Response = DeliveryOutcome, Error: Into<BoxError>, Future: Send + 'static>
        + Clone
        + Send
        + 'static,
{
    fn wrap(&self, inner: DeliveryService) -> DeliveryService {
        BoxedService::new(self.layer(inner))
    }
}

/// A layer inside the transaction. Every [`tower::Layer`] implements it if its service takes a
/// [`TransactionalDelivery`], returns a [`HandledDelivery`], and is `Clone + Send`.
#[diagnostic::on_unimplemented(
    message = "this is no layer for the inside of the inbox",
    label = "expected a `tower::Layer` whose service takes a `TransactionalDelivery`",
    note = "for a layer that takes a `Delivery`, or that retries, use `.layer(..)` on the consumer or on the runtime",
    note = "its service must be a `Service<TransactionalDelivery, Response = HandledDelivery> + Clone + Send + 'static`",
    note = "the service's error must convert into `BoxError`, and its future must be `Send + 'static`",
    note = "tower's `RateLimitLayer` does not fit: use `.rate_limit(calls, period)` on the consumer"
)]
pub trait TransactionLayer: Send + 'static {
    /// Wraps `inner`.
    fn wrap(&self, inner: TransactionService) -> TransactionService;
}

#[diagnostic::do_not_recommend]
impl<L> TransactionLayer for L
where
    L: Layer<TransactionService> + Send + 'static,
    L::Service: Service<
            TransactionalDelivery,
            Response = HandledDelivery,
            Error: Into<BoxError>,
            Future: Send + 'static,
        > + Clone
        + Send
        + 'static,
{
    fn wrap(&self, inner: TransactionService) -> TransactionService {
        BoxedService::new(self.layer(inner))
    }
}

/// A whole stack of layers, for [`Consumer::stack`](crate::Consumer::stack). Every service implements it that takes a
/// [`Delivery`], returns a [`DeliveryOutcome`], and is `Clone + Send`.
#[diagnostic::on_unimplemented(
    message = "this stack has no inbox, or a layer is on the wrong side of the inbox",
    label = "expected a `Service<Delivery>`",
    note = "add `.layer(InboxLayer::new(&bus))`: layers before it take a `Delivery`, layers after it a `TransactionalDelivery`",
    note = "each service must be `Clone + Send + 'static`, with an error that converts into `BoxError`",
    note = "for a consumer without an inbox, use `.without_inbox()` and `.layer(..)`"
)]
pub trait Stack {
    /// Boxes the stack.
    fn into_service(self) -> DeliveryService;
}

#[diagnostic::do_not_recommend]
impl<T> Stack for T
where
    T: Service<Delivery, Response = DeliveryOutcome, Error: Into<BoxError>, Future: Send + 'static>
        + Clone
        + Send
        + 'static,
{
    fn into_service(self) -> DeliveryService {
        BoxedService::new(self)
    }
}
