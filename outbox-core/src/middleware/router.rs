//! This module calls a handler as a service. The router chooses the handler by the type and subject of a message.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tower::{Service, ServiceExt};

use super::{
    boxed::TransactionService,
    call_state::Phase,
    error::{DeliveryError, NotReady},
    transactional::{HandledDelivery, TransactionalDelivery},
};
use crate::{
    error::BoxError,
    handler::{Handler, HandlerCall, HandlerError},
    message::route::Routes,
};

/// The future of a handler's service.
pub type ServiceFuture = BoxFuture<'static, Result<HandledDelivery, DeliveryError>>;

/// Calls the handler `H`. `#[handler]` generates a `Service::call` that uses this function.
///
/// A panic and a time-out become errors, which all layers see.
pub fn call_handler<H: Handler>(request: TransactionalDelivery) -> ServiceFuture {
    Box::pin(async move {
        let call = HandlerCall {
            messages: &request.delivery.messages,
            context: &request.context,
            transaction: &request.transaction,
            state: &request.delivery.state,
            extensions: &request.delivery.extensions,
            handler: const { &H::INFO },
            saga_events: &request.delivery.saga_events,
        };
        request.transaction.check_layers()?;
        let call_state = &request.delivery.call_state;
        // A retry layer can call again after a time-out layer has cancelled the last call. The blocking work of the
        // cancelled call must end first, or two attempts would run at once.
        call_state.threads.wait().await;
        call_state.timer.start();
        let timed_out = || DeliveryError::timed_out(call_state.timer.timeout());
        // If a retry layer calls the handler several times, these calls share one time-out. An earlier call can have
        // used it up.
        if call_state.timer.has_expired(Duration::ZERO) {
            return Err(timed_out());
        }
        call_state.enter_phase(Phase::Running);
        let check_uninterrupted = || match call_state.job.interruption() {
            Some(reason) => Err(DeliveryError::from(reason)),
            None => Ok(()),
        };
        let handling = AssertUnwindSafe(async { H::default().handle(call).await });
        let begin_rule = &call_state.job.begin_rule;
        let handling = Arc::clone(begin_rule).scope(handling.catch_unwind());
        let provenance = request.context.provenance();
        let result = tokio::select! {
            biased;
            result = provenance.scope(handling) => result,
            () = call_state.timer.until_expired() => {
                check_uninterrupted()?;
                return Err(timed_out());
            }
        };
        call_state.enter_phase(Phase::Returned);
        // A handler that has returned early for `should_stop`, or has ignored an error, has not done its work.
        check_uninterrupted()?;
        if let Some(why) = begin_rule.refusal() {
            return Err(HandlerError::reject(why).into());
        }
        let returned = result.map_err(|panic| DeliveryError::panicked(panic.as_ref()))?;
        returned?;
        Ok(HandledDelivery(request))
    })
}

/// The innermost service of a consumer. It calls the handler that takes the delivery's messages.
///
/// [`Consumer::stack`](crate::Consumer::stack) provides it.
#[derive(Debug, Clone)]
pub struct Router {
    /// The mutex makes the router `Sync`, which the layers of a handler need not be.
    handlers: Arc<Mutex<Routes<TransactionService>>>,
    /// The service that gets each delivery in place of the handlers.
    replacement: Arc<OnceLock<Mutex<TransactionService>>>,
}

impl Router {
    pub(crate) fn new(handlers: Routes<TransactionService>) -> Self {
        Self {
            handlers: Arc::new(Mutex::new(handlers)),
            replacement: Arc::default(),
        }
    }

    /// Makes all clones call `service`. A runtime adds its layers in this way to a stack that the user has already built.
    pub(crate) fn replace(&self, service: TransactionService) {
        self.replacement.get_or_init(|| Mutex::new(service));
    }
}

impl Service<TransactionalDelivery> for Router {
    type Response = HandledDelivery;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<HandledDelivery, BoxError>>;

    /// The router is always ready, because the handler is not known yet. `call` waits for the layers of the handler.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: TransactionalDelivery) -> Self::Future {
        let message = request.delivery.envelope();
        let handler = match self.replacement.get() {
            Some(service) => Some(service.lock().clone()),
            None => self
                .handlers
                .lock()
                .find(&message.event_type, &message.subject)
                .cloned(),
        };
        Box::pin(async move {
            let handler = handler.ok_or("no handler of this consumer takes this message")?;
            let mut ready = handler.ready_oneshot().await.map_err(NotReady)?;
            ready.call(request).await
        })
    }
}
