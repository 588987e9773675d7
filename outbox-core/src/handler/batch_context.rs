//! The context of a handler that takes a batch. It lacks the methods whose results differ between the messages.

use std::{
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::{Context, Entity, FromDelivery, HandlerCall, HandlerError, VersionError};
use crate::{
    bus::{PublishOptions, Publishing},
    error::{PublishError, StoreError},
    message::{envelope::Envelope, event::IntegrationEvent},
    store::{Cancellation, InboxStore, PublishTx, SqlStatement, Store, TimerRef},
};

/// What a handler of a batch takes in place of [`Context`]. Cheap to clone.
///
/// Each message of a batch has its own id, headers and idempotency key, and a retry groups the messages differently. So only
/// [`for_message`](Self::for_message) leads to them. The other methods work as those of `Context` do.
#[derive(Debug, Clone)]
pub struct BatchContext(pub(super) Context);

impl FromDelivery<'_> for BatchContext {
    fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        Ok(Self(call.context().clone()))
    }
}

impl BatchContext {
    /// The context of one message, with its [idempotency key](Context::idempotency_key). Events that are published with it have
    /// this message as their cause, and take over its correlation id, its trace context and its forwarded headers.
    ///
    /// ```
    /// # use outbox_core::{BatchContext, Envelope, HandlerError, IntegrationEvent, OpenTx, Store};
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Serialize, Deserialize, IntegrationEvent)]
    /// # #[event(subject = "shop.orders.placed")]
    /// # struct OrderPlaced { order_id: u64 }
    /// # #[derive(Serialize, Deserialize, IntegrationEvent)]
    /// # #[event(subject = "shop.orders.booked")]
    /// # struct OrderBooked { order_id: u64 }
    /// # async fn book<S: Store>(orders: Vec<Envelope<OrderPlaced>>, tx: &impl OpenTx<S>, cx: BatchContext) -> Result<(), HandlerError> {
    /// // orders: Vec<Envelope<OrderPlaced>>
    /// for order in orders {
    ///     let booked = OrderBooked { order_id: order.payload.order_id };
    ///     cx.for_message(&order).publish(tx, &booked).await?;
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn for_message<T>(&self, message: &Envelope<T>) -> Context {
        self.0.for_message(message)
    }

    /// As [`Context::test`].
    #[must_use]
    pub fn test() -> Self {
        Self(Context::test())
    }

    /// As [`Context::with_transaction`].
    #[must_use]
    pub fn with_transaction<T: Send + Sync + 'static>(self, tx: Arc<T>) -> Self {
        Self(self.0.with_transaction(tx))
    }

    /// As [`Context::published`].
    #[must_use]
    pub fn published<E: IntegrationEvent>(&self) -> Vec<E> {
        self.0.published()
    }

    /// As [`Context::consumer`].
    #[must_use]
    pub fn consumer(&self) -> &str {
        self.0.consumer()
    }

    /// The tenant that all messages of the batch have.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.0.tenant()
    }

    /// As [`Context::attempt`]. A message that has failed runs in a batch without others.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.0.attempt()
    }

    /// As [`Context::now`].
    #[must_use]
    pub fn now(&self) -> SystemTime {
        self.0.now()
    }

    /// As [`Context::time_remaining`].
    #[must_use]
    pub fn time_remaining(&self) -> Option<Duration> {
        self.0.time_remaining()
    }

    /// As [`Context::should_stop`].
    #[must_use]
    pub fn should_stop(&self) -> bool {
        self.0.should_stop()
    }

    /// As [`Context::run_blocking`].
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        self.0.run_blocking(work).await
    }

    /// As [`Context::begin`].
    #[cfg(feature = "sea-orm")]
    pub async fn begin(&self) -> Result<&sea_orm::DatabaseTransaction, StoreError> {
        self.0.begin().await
    }

    /// As [`Context::begin_as`].
    pub async fn begin_as<T: 'static>(&self) -> Result<&T, StoreError> {
        self.0.begin_as().await
    }

    /// As [`Context::publish`]. The event has the batch's first message as its cause.
    pub fn publish<'a, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        event: &E,
    ) -> Publishing<'a> {
        self.0.publish(tx, event)
    }

    /// As [`Context::publish_with`].
    pub fn publish_with<'a, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        event: &E,
        options: PublishOptions,
    ) -> Publishing<'a> {
        self.0.publish_with(tx, event, options)
    }

    /// As [`Context::publish_all`].
    pub fn publish_all<'a, 'e, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        events: impl IntoIterator<Item = &'e E>,
    ) -> Publishing<'a, Vec<Uuid>> {
        self.0.publish_all(tx, events)
    }

    /// As [`Context::publish_all_with`].
    pub fn publish_all_with<'a, 'e, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        events: impl IntoIterator<Item = &'e E>,
        options: PublishOptions,
    ) -> Publishing<'a, Vec<Uuid>> {
        self.0.publish_all_with(tx, events, options)
    }

    /// As [`Context::statements`].
    pub fn statements<E: IntegrationEvent>(
        &self,
        event: &E,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        self.0.statements(event)
    }

    /// As [`Context::statements_with`].
    pub fn statements_with<E: IntegrationEvent>(
        &self,
        event: &E,
        options: PublishOptions,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        self.0.statements_with(event, options)
    }

    /// As [`Context::cancel`].
    pub fn cancel<'a, S: Store>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        timer: impl Into<TimerRef>,
    ) -> BoxFuture<'a, Result<Cancellation, StoreError>> {
        self.0.cancel(tx, timer)
    }

    /// As [`Context::is_next`].
    pub fn is_next<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        entity: impl Entity,
        version: u64,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        self.0.is_next(tx, entity, version)
    }

    /// As [`Context::is_newer`].
    pub fn is_newer<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        entity: impl Entity,
        version: u64,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        self.0.is_newer(tx, entity, version)
    }
}
