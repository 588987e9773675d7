//! This module defines the request and the response of handlers, and of the layers inside the inbox.

use std::{fmt, sync::Arc};

use http::Extensions;

use super::delivery::Delivery;
use crate::{
    error::BoxError,
    handler::{CallOptions, Context, EventSink, TransactionCell},
    store::Preparation,
};

/// New messages with their transaction. This is the request of a handler, and of layers inside the inbox.
///
/// It cannot be cloned, so a retry layer does not compile here. A second call in the same transaction would also commit
/// the changes of the failed call. Put retry layers around the inbox.
///
/// ```compile_fail,E0277
/// # use outbox_core::TransactionalDelivery;
/// fn try_again<Request: Clone>() {}
///
/// fn in_the_same_transaction() {
///     try_again::<TransactionalDelivery>();
/// }
/// ```
pub struct TransactionalDelivery {
    pub(super) delivery: Delivery,
    pub(super) context: Context,
    pub(super) transaction: Arc<TransactionCell>,
}

impl TransactionalDelivery {
    pub(super) fn new(
        delivery: Delivery,
        sink: EventSink,
        transaction: Arc<TransactionCell>,
    ) -> Self {
        delivery
            .call_state
            .job
            .begin_rule
            .begin_call(delivery.isolation);
        let context = Context::new(
            delivery.first(),
            &delivery.messages[1..],
            CallOptions {
                consumer: Arc::clone(&delivery.consumer),
                inbox: Arc::clone(delivery.inbox()),
                versions: delivery.versions,
            },
            &delivery.call_state.job,
            &delivery.call_state.threads,
            sink,
            &transaction,
        );
        Self {
            context,
            delivery,
            transaction,
        }
    }

    /// A request for a unit test of a handler or a layer. It has no inbox. Published events are not written to the
    /// database: [`Context::published`] returns them.
    ///
    /// ```
    /// # use outbox_core::{BoxError, Delivery, HandlerError, IntegrationEvent, State, TransactionalDelivery, handler};
    /// # #[derive(serde::Serialize, serde::Deserialize, IntegrationEvent)]
    /// # #[event(subject = "shop.orders.placed")]
    /// # struct OrderPlaced { cents: u64 }
    /// use tower::ServiceExt;
    ///
    /// #[handler(consumer = "limits")]
    /// async fn check(order: OrderPlaced, limit: State<u64>) -> Result<(), HandlerError> {
    ///     if order.cents > *limit { Err(HandlerError::reject("over the limit")) } else { Ok(()) }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), BoxError> {
    /// let delivery = Delivery::test(&OrderPlaced { cents: 900 })?.with_state(500_u64);
    /// let result = check::service().oneshot(TransactionalDelivery::test(delivery)).await;
    /// assert!(result.is_err());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn test(delivery: Delivery) -> Self {
        Self::new(delivery, EventSink::Test(Arc::default()), Arc::default())
    }

    /// Gives a request from [`test`](Self::test) a transaction, as [`Context::with_transaction`] does.
    #[must_use]
    pub fn with_transaction<T: Send + Sync + 'static>(mut self, tx: Arc<T>) -> Self {
        self.context = self.context.with_transaction(tx);
        self
    }

    /// The delivery, without duplicates.
    #[must_use]
    pub const fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    /// The values that layers have added to the delivery.
    #[must_use]
    pub const fn extensions(&self) -> &Extensions {
        self.delivery.extensions()
    }

    /// The extensions, to add a value for later layers and for the handler's [`Extension`](crate::Extension).
    pub const fn extensions_mut(&mut self) -> &mut Extensions {
        self.delivery.extensions_mut()
    }

    /// Runs `preparations` in the open transaction, and in each transaction that the message begins later.
    pub(super) async fn prepare_with(&self, preparations: &[Preparation]) -> Result<(), BoxError> {
        let delivery = &self.delivery;
        for preparation in preparations {
            let preparation =
                preparation.for_message(&delivery.first().envelope, &delivery.extensions);
            if delivery
                .call_state
                .job
                .begin_rule
                .add_preparation(&preparation)
                && let Some(tx) = self.transaction.lender()
            {
                Box::pin(preparation.run(tx)).await?;
            }
        }
        Ok(())
    }

    /// The handler's context.
    #[must_use]
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// The open transaction. `T` is `AnyTransaction`, which works with each handler, or SeaORM's `DatabaseTransaction`.
    /// If a layer asks for a `DatabaseTransaction` and the handler takes sqlx's transaction, the attempt fails.
    ///
    /// `None` if the handler takes no transaction, because none is begun for a layer alone. So use
    /// [`prepare`](super::prepare) for settings such as the tenant. A layer that must write for such handlers, too, can call
    /// `begin` on the [context of the response](HandledDelivery::context).
    #[must_use]
    pub fn tx<T: 'static>(&self) -> Option<&T> {
        self.transaction.get_for_layer()
    }
}

impl fmt::Debug for TransactionalDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionalDelivery")
            .field("delivery", &self.delivery)
            .finish_non_exhaustive()
    }
}

/// The response of a handler that has succeeded. Its transaction is not committed yet.
///
/// Only a handler can create it, so a layer cannot turn a failure into a success.
#[derive(Debug)]
pub struct HandledDelivery(pub(super) TransactionalDelivery);

impl HandledDelivery {
    /// The delivery, without duplicates.
    #[must_use]
    pub const fn delivery(&self) -> &Delivery {
        self.0.delivery()
    }

    /// The handler's context. A layer can still write and publish in the handler's transaction.
    #[must_use]
    pub const fn context(&self) -> &Context {
        self.0.context()
    }
}
