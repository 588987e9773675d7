//! This module provides the inbox as a tower layer, which chooses the inbox's mode for each delivery.

use std::{
    cell::RefCell,
    fmt,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use tower::{Layer, Service, ServiceExt, service_fn};

use super::{deferred, session::InboxSession, shared, transaction};
use crate::{
    bus::{AsBus, Bus, BusId},
    error::BoxError,
    handler::EventSink,
    middleware::{
        BoxedService, Delivery, DeliveryOutcome, DeliveryService, HandledDelivery, InboxMode,
        MessageOutcome, NotReady, Router, TransactionService, TransactionalDelivery,
    },
    store::{InboxStore, Store},
};

/// Makes sure that each message has its effect only once per consumer.
///
/// The inbox begins a transaction, inserts the message's inbox row, calls the inner service, and commits. A message
/// that has a row is a duplicate, and the inner service is not called. After an error or a cancellation, the
/// transaction is rolled back.
///
/// For a handler without a transaction, the inbox writes the row in `Context::begin`, or after the handler has
/// succeeded.
///
/// A consumer has this layer by default. You add it yourself only in [`Consumer::stack`](crate::Consumer::stack).
#[derive(Clone)]
pub struct InboxLayer<S: Store> {
    bus: Bus<S>,
}

impl<S: InboxStore> InboxLayer<S> {
    /// An inbox in the database of `bus`. The runtime must be created from the same bus, or from a clone.
    #[must_use]
    pub fn new(bus: &impl AsBus<S>) -> Self {
        Self {
            bus: bus.as_bus().clone(),
        }
    }
}

impl<S: Store, T> Layer<T> for InboxLayer<S> {
    type Service = Inbox<S, T>;

    fn layer(&self, inner: T) -> Inbox<S, T> {
        let _ = INBOXES.try_with(|inboxes| inboxes.borrow_mut().push(self.bus.id()));
        let bus = Arc::new(self.bus.clone());
        Inbox { bus, inner }
    }
}

tokio::task_local! {
    /// The buses of the inboxes that were created during the current [`build_stack`].
    static INBOXES: RefCell<Vec<BusId>>;
}

/// A stack that the user has composed.
pub(crate) struct BuiltStack {
    pub(crate) service: DeliveryService,
    pub(crate) router: Router,
    /// The bus of each inbox in the stack.
    inbox_buses: Vec<BusId>,
}

impl BuiltStack {
    /// Returns whether the stack has an inbox, and all its inboxes belong to `bus`.
    pub(crate) fn uses_only(&self, bus: BusId) -> bool {
        !self.inbox_buses.is_empty() && self.inbox_buses.iter().all(|id| *id == bus)
    }
}

/// Builds a user's stack, and finds its inboxes, so that the runtime can refuse an inbox of another bus.
///
/// The finished stack is an opaque service, so the inboxes in it cannot be inspected. So each inbox registers in
/// [`INBOXES`] when it is created.
pub(crate) fn build_stack(
    router: Router,
    build: impl FnOnce(Router) -> DeliveryService,
) -> BuiltStack {
    INBOXES.sync_scope(RefCell::default(), || {
        let service = build(router.clone());
        let inbox_buses = INBOXES.with(RefCell::take);
        BuiltStack {
            service,
            router,
            inbox_buses,
        }
    })
}

/// The service of an [`InboxLayer`].
#[derive(Clone)]
pub struct Inbox<S: Store, T> {
    bus: Arc<Bus<S>>,
    inner: T,
}

impl<S: InboxStore, T> Service<Delivery> for Inbox<S, T>
where
    T: Service<
            TransactionalDelivery,
            Response = HandledDelivery,
            Error: Into<BoxError>,
            Future: Send + 'static,
        > + Clone
        + Send
        + 'static,
{
    type Response = DeliveryOutcome;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<DeliveryOutcome, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, delivery: Delivery) -> Self::Future {
        let inner = BoxedService::take_ready(&mut self.inner);
        let session = InboxSession::new(&self.bus, &delivery);
        match delivery.mode {
            InboxMode::Deferred => Box::pin(deferred::handle(session, delivery, inner)),
            InboxMode::Shared if delivery.messages.len() > 1 => {
                Box::pin(shared::handle(session, delivery, inner))
            }
            _ => Box::pin(transaction::handle(session, delivery, inner)),
        }
    }
}

/// Returns the service of a consumer that has no inbox. It calls `inner`, and reports each message as handled.
pub(crate) fn without_inbox<S: Store>(bus: &Bus<S>, inner: TransactionService) -> DeliveryService {
    let bus = Arc::new(bus.clone());
    let sink = EventSink::new(Arc::clone(&bus));
    BoxedService::new(service_fn(move |delivery: Delivery| {
        let outcome = DeliveryOutcome(vec![MessageOutcome::Handled; delivery.messages.len()]);
        let request = TransactionalDelivery::new(delivery, sink.clone(), Arc::default());
        let bus = Arc::clone(&bus);
        let inner = inner.clone();
        async move {
            request.prepare_with(bus.preparations()).await?;
            let mut inner = inner.ready_oneshot().await.map_err(NotReady)?;
            inner.call(request).await.map(|_| outcome)
        }
    }))
}

impl<S: Store> fmt::Debug for InboxLayer<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InboxLayer").field(&self.bus).finish()
    }
}

impl<S: Store, T> fmt::Debug for Inbox<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Inbox").field(&self.bus).finish()
    }
}
