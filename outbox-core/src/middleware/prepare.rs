//! This module defines the layer that prepares each transaction of a message.

use std::{
    any::{TypeId, type_name},
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use tower::{Layer, Service};

use super::{
    boxed::BoxedService,
    transactional::{HandledDelivery, TransactionalDelivery},
};
use crate::{
    error::BoxError,
    handler::HandlerError,
    store::{Caller, Preparation},
};

/// Creates a layer that calls `function` first in each transaction of a message: the handler's `tx`, that of `cx.begin()`, and each
/// one of `bus.begin()`, such as the chunks of a long job. Add it with `layer_in_transaction`.
///
/// `function` is an `async fn(&AnyTransaction, &Caller) -> Result<(), E>`. Its error counts like a handler's error.
/// [`BusBuilder::prepare_transactions`](../struct.BusBuilder.html#method.prepare_transactions) takes the same function, for all
/// handlers and the application. The guide's page "Tenants" has an example.
pub fn prepare<T: Sync + 'static>(function: impl for<'a> PrepareFn<'a, T>) -> PrepareLayer {
    PrepareLayer(preparation(function))
}

/// An async function that prepares a transaction of the type `T`. See [`prepare`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot prepare a transaction",
    label = "expected an `async fn(tx: &AnyTransaction, caller: &Caller) -> Result<(), DbErr>`",
    note = "instead of `DbErr` it can be any error that a handler can return"
)]
pub trait PrepareFn<'a, T: 'a>: Send + Sync + 'static {
    /// Calls the function.
    #[doc(hidden)]
    fn prepare(&self, tx: &'a T, caller: &'a Caller) -> BoxFuture<'a, Result<(), HandlerError>>;
}

#[diagnostic::do_not_recommend]
impl<'a, T: 'a, F, Fut, E> PrepareFn<'a, T> for F
where
    F: Fn(&'a T, &'a Caller) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'a,
    E: Into<HandlerError>,
{
    fn prepare(&self, tx: &'a T, caller: &'a Caller) -> BoxFuture<'a, Result<(), HandlerError>> {
        let preparing = self(tx, caller);
        Box::pin(async move { preparing.await.map_err(Into::into) })
    }
}

/// Erases the types of `function`.
pub fn preparation<T: Sync + 'static, F: for<'a> PrepareFn<'a, T>>(function: F) -> Preparation {
    let identity = (size_of::<F>() == 0).then(TypeId::of::<F>);
    Preparation::new(identity, move |tx, caller| {
        let tx = tx
            .lend(TypeId::of::<T>())
            .and_then(|tx| tx.downcast_ref::<T>());
        let preparing = tx.map(|tx| function.prepare(tx, caller));
        Box::pin(async move {
            let other_library = || {
                format!(
                    "`{}` takes a `{}`, and the transaction is of another library: take `&AnyTransaction`",
                    type_name::<F>(),
                    type_name::<T>()
                )
            };
            preparing
                .ok_or_else(other_library)?
                .await
                .map_err(HandlerError::into_boxed)
        })
    })
}

/// The layer that [`prepare`] creates.
#[derive(Debug, Clone)]
pub struct PrepareLayer(Preparation);

impl<T> Layer<T> for PrepareLayer {
    type Service = PrepareService<T>;

    fn layer(&self, inner: T) -> PrepareService<T> {
        let preparation = self.0.clone();
        PrepareService { preparation, inner }
    }
}

/// The service of a [`PrepareLayer`].
#[derive(Debug, Clone)]
pub struct PrepareService<T> {
    preparation: Preparation,
    inner: T,
}

impl<T> Service<TransactionalDelivery> for PrepareService<T>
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
    type Response = HandledDelivery;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<HandledDelivery, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, request: TransactionalDelivery) -> Self::Future {
        let mut inner = BoxedService::take_ready(&mut self.inner);
        let preparation = self.preparation.clone();
        Box::pin(async move {
            request.prepare_with(&[preparation]).await?;
            inner.call(request).await
        })
    }
}
