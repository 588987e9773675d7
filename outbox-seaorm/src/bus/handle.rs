//! Defines the `Bus` that users see. Most methods forward to the generic bus of `outbox-core`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use outbox_core::{
    Broker, Cancellation, IntegrationEvent, Isolation, PublishOptions, PublishTx, Publishing,
    SqlStatement, TimerRef, current_tenant,
    error::{PublishError, StoreError},
    tenant,
};
use uuid::Uuid;

use crate::{
    MaybeTx, SeaOrm, SqlxDatabase, SqlxTransaction, Transaction,
    job::{self, MessageStatus},
};

/// Publishes events through the outbox, and starts relay and consumers.
///
/// Cheap to clone. All clones share the store and notify the same relay.
///
/// ```no_run
/// # use {outbox_core::{IntegrationEvent, error::BoxError}, outbox_seaorm::{Bus, SeaOrm}};
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// # async fn example(bus: Bus, order_id: u64) -> Result<(), BoxError> {
/// bus.transaction(async |tx| -> Result<(), BoxError> {
///     // With SeaORM: order.insert(tx).await?;
///     bus.publish(tx, &OrderPlaced { order_id }).await?; // one INSERT in the same transaction
///     Ok(())
/// })
/// .await?;
/// # Ok(()) }
/// ```
///
/// # What is guaranteed
///
/// An event of a transaction or savepoint that rolled back is never published. An event of a committed transaction is
/// published at least once. The consumers' inbox drops duplicates.
#[derive(Debug, Clone)]
pub struct Bus(pub(crate) outbox_core::Bus<SeaOrm>);

impl Bus {
    /// Creates or updates the tables of the outbox and the inbox. Does nothing if they are up to date.
    ///
    /// # Errors
    ///
    /// [`StoreError`]: the database cannot be reached, or refuses a statement.
    pub async fn migrate(&self) -> Result<(), StoreError> {
        self.0.check_service()?;
        self.store().migrate().await
    }

    /// Returns the owner that brokers record for this service.
    #[doc(hidden)]
    pub async fn owner(
        &self,
    ) -> Result<Option<outbox_core::broker::Owner>, outbox_core::error::StoreError> {
        self.0.store().owner().await
    }

    /// Creates the consumers of `needs` in `broker`, and returns their names.
    #[doc(hidden)]
    pub async fn provision(
        &self,
        needs: &outbox_core::internal::ServiceNeeds,
        broker: &outbox_core::Broker,
    ) -> Result<Vec<String>, outbox_core::BoxError> {
        needs.provision(&self.0, broker).await
    }

    /// Returns a bus that writes to the outbox of another target, and has no routes. Each target has its own relay.
    #[must_use]
    pub fn with_target(&self, name: impl Into<Arc<str>>) -> Self {
        Self(self.0.with_target(name))
    }

    /// Returns a bus whose transactions can commit beside a handler's, and **repeat** with each attempt of its message.
    ///
    /// In a handler, [`begin`](Self::begin) refuses such a transaction. Use `bus.may_repeat().begin()` for writes that must
    /// outlast a failed attempt, such as a count of failures, and for a transaction that only reads.
    #[must_use]
    pub fn may_repeat(&self) -> Self {
        Self(self.0.may_repeat())
    }

    /// Returns a bus that begins its transactions at this isolation level: `bus.with_isolation(Isolation::Serializable).begin()`.
    ///
    /// A serialization failure is an error of a statement or of the commit. Run the transaction again then.
    #[must_use]
    pub fn with_isolation(&self, level: Isolation) -> Self {
        Self(self.0.with_isolation(level))
    }

    /// The target whose outbox this bus writes to, unless a [route](crate::BusBuilder::route) names others.
    #[must_use]
    pub fn target(&self) -> &str {
        self.0.target()
    }

    /// The name of the service.
    #[must_use]
    pub fn service(&self) -> &str {
        self.0.service()
    }

    /// The `SeaOrm` store of this bus. It sees only the consumers, dead letters and audit log of this service.
    #[must_use]
    pub fn store(&self) -> &SeaOrm {
        self.0.store()
    }

    /// Checks that the tables exist in the version that this release of outbox needs, and that the database's settings
    /// are suitable. A runtime does this when it starts.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if a check fails. The error says what to run or to change.
    pub async fn check_schema(&self) -> Result<(), StoreError> {
        self.0.check_schema().await
    }

    /// Publishes `event` in the transaction `tx`, with one INSERT. The relay sends the event after `tx` has committed.
    ///
    /// Returns the message's id.
    ///
    /// Pass a transaction of [`begin`](Self::begin) or of SeaORM as `&tx`, and one of sqlx as `&mut tx`. If the bus has
    /// not begun the transaction, call [`notify_relay`](Self::notify_relay) after the commit, so that the
    /// relay does not wait for a poll.
    ///
    /// In a handler, and in the functions that it calls, this works like
    /// [`Context::publish`](outbox_core::Context::publish).
    ///
    /// # Errors
    ///
    /// [`PublishError`] if the event is not valid, or if the INSERT failed. In both
    /// cases nothing was written. After a failed INSERT on PostgreSQL, the transaction can only be rolled back. If
    /// [routes](crate::BusBuilder::route) name several targets, roll back after each error of the database.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event is either written to `tx` or not, and `tx` stays usable. There are two
    /// exceptions, in which you drop the transaction as well:
    ///
    /// - The event goes to several targets. It may have been written for some of them.
    /// - The database is MySQL or MariaDB. If the driver was preparing a statement, the next statement can fail or wait for its
    ///   time-out, and a commit that reports an error can have committed. Dropping a transaction of `bus.begin()` is safe.
    ///   With one of `db.begin()` or of sqlx, the pool can lose the connection.
    pub fn publish<'a, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, SeaOrm>,
        event: &E,
    ) -> Publishing<'a> {
        self.0.publish(tx, event)
    }

    /// Publishes `event` with options: an id, headers, a delay, a name, a correlation id.
    ///
    /// If you publish an id twice, two rows are written. The consumers' inbox drops the second message.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish). An event with a [name](PublishOptions::name) takes several statements, and can be
    /// written in part. So roll back after an error of the database, and drop the transaction if you drop the future.
    pub fn publish_with<'a, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, SeaOrm>,
        event: &E,
        options: PublishOptions,
    ) -> Publishing<'a> {
        self.0.publish_with(tx, event, options)
    }

    /// Publishes several events of one type, in the given order. Returns the ids of the messages.
    ///
    /// One INSERT writes many events. If the events need several INSERTs, the statement time-out applies to each.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish). If one event is not valid, none is written.
    pub fn publish_all<'a, 'e, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, SeaOrm>,
        events: impl IntoIterator<Item = &'e E>,
    ) -> Publishing<'a, Vec<Uuid>> {
        self.publish_all_with(tx, events, PublishOptions::new())
    }

    /// Works like [`publish_all`](Self::publish_all), and gives each event the same options.
    ///
    /// # Errors
    ///
    /// As [`publish_all`](Self::publish_all). The options must have no id and no name, because only one event could
    /// have them.
    #[expect(clippy::needless_pass_by_value, reason = "as `publish_with`")]
    pub fn publish_all_with<'a, 'e, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, SeaOrm>,
        events: impl IntoIterator<Item = &'e E>,
        options: PublishOptions,
    ) -> Publishing<'a, Vec<Uuid>> {
        self.0.publish_all(tx, events, &options)
    }

    /// Publishes `event` from code that has only SeaORM's `ConnectionTrait`, such as the hook `after_save`, or only a
    /// connection of sqlx, such as `&mut PgConnection`.
    ///
    /// The compiler cannot tell whether `db` is a transaction. So this method asks the database, which takes one more round
    /// trip. A transaction of [`begin`](Self::begin) takes two more, for a savepoint.
    ///
    /// Prefer [`publish`](Self::publish) wherever you can name the transaction's type.
    ///
    /// # Errors
    ///
    /// [`PublishError`] if `db` has no open transaction. No event is written then. But
    /// the caller's earlier statements on `db` have committed, such as the INSERT before an `after_save`.
    ///
    /// Otherwise as [`publish`](Self::publish).
    pub fn publish_checked<'a, E: IntegrationEvent>(
        &'a self,
        db: impl MaybeTx<'a>,
        event: &E,
    ) -> Publishing<'a> {
        self.publish_checked_with(db, event, PublishOptions::new())
    }

    /// Works like [`publish_checked`](Self::publish_checked), with the options of [`publish_with`](Self::publish_with).
    ///
    /// # Errors
    ///
    /// As those two methods.
    pub fn publish_checked_with<'a, E: IntegrationEvent>(
        &'a self,
        db: impl MaybeTx<'a>,
        event: &E,
        options: PublishOptions,
    ) -> Publishing<'a> {
        self.0.publish_with(db.into_checked(), event, options)
    }

    /// Returns the statements that publish `event`, for a transaction of another library, such as Diesel, tokio-postgres
    /// or an older sqlx. There is one INSERT per target of the event.
    ///
    /// Run each statement in your transaction, on the database of this bus. After the commit, call
    /// [`notify_relay`](Self::notify_relay). In a handler, the event inherits from the handled message, as with
    /// [`publish`](Self::publish).
    ///
    /// On PostgreSQL and MariaDB, the first statement fails outside a transaction. MySQL and SQLite have no such check in SQL,
    /// so there the event would be published at once.
    ///
    /// # Errors
    ///
    /// [`PublishError`] if the event is not valid.
    pub fn statements<E: IntegrationEvent>(
        &self,
        event: &E,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        self.statements_with(event, PublishOptions::new())
    }

    /// Works like [`statements`](Self::statements), with the options of [`publish_with`](Self::publish_with).
    ///
    /// # Errors
    ///
    /// [`PublishError`] if the event is not valid, or if it has a [name](PublishOptions::name).
    pub fn statements_with<E: IntegrationEvent>(
        &self,
        event: &E,
        options: PublishOptions,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        self.0.statements(event, options)
    }

    /// Cancels a delayed event by its [name](PublishOptions::name), or any message by its id, in the transaction `tx`.
    ///
    /// If the result [is cancelled](Cancellation::is_cancelled) and `tx` commits, the event is never published. If `tx`
    /// rolls back, the event is published at its time. An event can be cancelled until a relay takes it, even if it is
    /// due. An event with several targets is cancelled for all of them, or for none.
    ///
    /// For an id that no delayed event has, the result is [`Requested`](Cancellation::Requested). After the commit, the
    /// consumers of this service do not start the message, and end a running handler within ten seconds. Consumers of other
    /// services, and consumers without an inbox, still handle it. [`status`](Self::status) shows whether it was in time.
    /// A message that is published with this id after the cancellation is not cancelled.
    ///
    /// A caller with a [tenant](outbox_core::with_tenant) cancels no message of another tenant. It gets an error for the name of such
    /// an event.
    ///
    /// This waits for other transactions that cancel or replace the same event. It waits for no handler, except on SQLite.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if a statement failed. Roll `tx` back then.
    ///
    /// # Cancel safety
    ///
    /// This takes several statements. If you drop the future, drop the transaction as well.
    pub fn cancel<'a>(
        &'a self,
        tx: impl PublishTx<'a, SeaOrm>,
        timer: impl Into<TimerRef>,
    ) -> BoxFuture<'a, Result<Cancellation, StoreError>> {
        self.0.cancel(tx, timer)
    }

    /// Reads the [state](crate::job::MessageState) of the message `id` in each consumer of this service.
    ///
    /// This takes about ten queries, and asks no broker. A message is `Unknown` while it waits in RabbitMQ or Kafka, in
    /// JetStream after `keep_confirmed`, or more than 10,000 rows deep in a table. The status of a finished message is kept for
    /// `inbox_retention`. A caller with a tenant sees no message of another tenant.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn status(&self, id: Uuid) -> BoxFuture<'_, Result<MessageStatus, StoreError>> {
        let query = job::status::StatusQuery {
            id,
            source: self.0.source(),
            tenant: current_tenant().as_deref().map(tenant::id),
            subject_in_stream: None,
            backlogs: Vec::new(),
        };
        Box::pin(job::status::read(self.store(), query))
    }

    /// Begins a transaction for your own statements and for [`publish`](Self::publish).
    ///
    /// Its `commit()` returns an error if the database has already ended the transaction, for example after an error
    /// that the program ignored. After the commit it notifies the relay, so that events are published at once.
    ///
    /// # In a handler
    ///
    /// A second transaction would commit although the handler fails, and the next attempt would repeat its writes. So this
    /// method fails in a handler and in the functions that it calls, and the message becomes a dead letter. Pass the
    /// handler's `tx` to those functions, or call [`may_repeat`](Self::may_repeat).
    ///
    /// A long job can begin a transaction after it has read its [checkpoint](outbox_core::Context::checkpoint). That
    /// transaction commits only if it has saved a checkpoint. Consumers without an inbox and spawned tasks have no such rules.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database cannot begin a transaction, or if a handler must not.
    pub async fn begin(&self) -> Result<Transaction, StoreError> {
        Transaction::start(&self.0).await
    }

    /// Works like [`begin`](Self::begin), and returns a transaction of sqlx for the database `D`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database cannot begin a transaction, or if `D` is not the database of this bus.
    pub async fn begin_sqlx<D: SqlxDatabase>(&self) -> Result<SqlxTransaction<D>, StoreError> {
        SqlxTransaction::start(&self.0).await
    }

    /// The pool that this bus was created with, or `None` if `D` is not its database.
    #[must_use]
    pub fn sqlx_pool<D: SqlxDatabase>(&self) -> Option<&sqlx::Pool<D>> {
        D::pool(self.store().connections.user())
    }

    /// Runs `work` in a transaction. Commits if `work` returns `Ok`, rolls back if it returns an error or panics.
    ///
    /// `work` is not retried: a deadlock is returned as an error.
    ///
    /// # Errors
    ///
    /// The error of `work`, or the [`StoreError`] of a failed begin or commit, converted to `E`. `E` can be SeaORM's
    /// `DbErr`.
    pub async fn transaction<T, E, F>(&self, work: F) -> Result<T, E>
    where
        F: AsyncFnOnce(&Transaction) -> Result<T, E>,
        E: From<StoreError>,
    {
        let tx = self.begin().await?;
        match work(&tx).await {
            Ok(value) => {
                tx.commit().await?;
                Ok(value)
            }
            Err(error) => {
                if let Err(rollback) = tx.rollback().await {
                    tracing::debug!(error = %rollback, "a failed transaction could not be rolled back; \
                        the database rolls it back when the connection closes");
                }
                Err(error)
            }
        }
    }

    /// Notifies the relays that events were committed.
    ///
    /// Transactions of [`begin`](Self::begin) and [`begin_sqlx`](Self::begin_sqlx) do this automatically. Call it after the commit of any other transaction,
    /// so that the relay does not wait for its next poll.
    pub fn notify_relay(&self) {
        self.0.notify_relay()
    }

    /// The broker in the service's own database. A runtime uses it unless you name another one.
    #[must_use]
    pub fn broker(&self) -> Broker {
        self.store().broker()
    }
}

#[doc(hidden)]
impl AsRef<outbox_core::Bus<SeaOrm>> for Bus {
    fn as_ref(&self) -> &outbox_core::Bus<SeaOrm> {
        &self.0
    }
}
