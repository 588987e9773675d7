//! Handlers as services, and the service that chooses one by the type and subject of a message.

use std::{
    panic::AssertUnwindSafe,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tower::{Service, ServiceExt};

use super::{
    boxed::TransactionService,
    error::{DeliveryError, NotReady},
    progress::Phase,
    transactional::{HandledDelivery, TransactionalDelivery},
};
use crate::{
    error::BoxError,
    handler::{Handler, HandlerCall},
    message::route::Routes,
};

/// The future of a handler's service.
pub type ServiceFuture = BoxFuture<'static, Result<HandledDelivery, DeliveryError>>;

/// The `Service::call` that `#[handler]` generates. A panic and a time-out become errors, which all layers see.
#[must_use]
pub fn call_handler<H: Handler>(request: TransactionalDelivery) -> ServiceFuture {
    Box::pin(async move {
        let call = HandlerCall {
            messages: &request.delivery.messages,
            context: &request.context,
            tx: request.transaction.get(),
            state: &request.delivery.state,
        };
        let progress = &request.delivery.progress;
        // A retry layer can call again, after a time-out layer has cancelled the last call.
        progress.threads.wait().await;
        progress.timer.start();
        let timed_out = || DeliveryError::timed_out(progress.timer.timeout());
        // The later calls of a retry layer get no new time.
        if progress.timer.has_expired(Duration::ZERO) {
            return Err(timed_out());
        }
        progress.state().phase = Phase::Running;
        let handling = AssertUnwindSafe(async { H::default().handle(call).await });
        let provenance = request.context.provenance();
        let result = tokio::select! {
            biased;
            result = provenance.scope(handling.catch_unwind()) => result,
            () = progress.timer.until_expired() => return Err(timed_out()),
        };
        progress.state().phase = Phase::Returned;
        result.map_err(|panic| DeliveryError::panicked(panic.as_ref()))??;
        Ok(HandledDelivery(request))
    })
}

/// The innermost service of a consumer. It calls the handler that takes the delivery's messages.
///
/// [`Consumer::stack`](crate::Consumer::stack) provides it.
#[derive(Debug, Clone)]
pub struct Router {
    /// The mutex is there because layers need not be `Sync`.
    handlers: Arc<Mutex<Routes<TransactionService>>>,
}

impl Router {
    pub(crate) fn new(handlers: Routes<TransactionService>) -> Self {
        Self {
            handlers: Arc::new(Mutex::new(handlers)),
        }
    }
}

impl Service<TransactionalDelivery> for Router {
    type Response = HandledDelivery;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<HandledDelivery, BoxError>>;

    /// Always ready, because the handler is not known yet. The call waits for the handler's own layers.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: TransactionalDelivery) -> Self::Future {
        let message = request.delivery.envelope();
        let handler = self
            .handlers
            .lock()
            .find(&message.event_type, &message.subject)
            .cloned();
        Box::pin(async move {
            let handler = handler.ok_or("no handler of this consumer takes this message")?;
            let mut handler = handler.ready_oneshot().await.map_err(NotReady)?;
            handler.call(request).await
        })
    }
}
