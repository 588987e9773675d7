//! The context gives a handler the metadata of its message, and lets the handler publish events.

use std::{
    fmt, io,
    panic::{self, AssertUnwindSafe},
    sync::{Arc, OnceLock, Weak},
    thread,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use tokio::{runtime::Handle, sync::oneshot};
use tokio_util::task::TaskTracker;
use uuid::Uuid;

use super::{
    entity::VersionScope,
    job::JobControl,
    message::ReceivedMessage,
    sink::EventSink,
    transaction::{TransactionCell, cannot_begin},
};
use crate::{
    broker::StreamPosition,
    bus::{Bus, IdSource, Provenance, SagaScope},
    error::StoreError,
    message::{
        envelope::{Envelope, TraceContext},
        event::IntegrationEvent,
        headers::Headers,
        wire,
    },
    store::{self, Store},
};

/// Metadata of the handled message, and [`publish`](Self::publish). Cheap to clone.
///
/// ```
/// # extern crate outbox_core as outbox;
/// use outbox::Context;
///
/// let cx = Context::test();
/// assert_eq!(cx.attempt(), 1);
/// ```
///
/// A handler of a batch takes [`BatchContext`](crate::BatchContext) instead. In a layer around such a handler, the context has
/// the metadata of the first message, and an idempotency key that belongs to exactly these messages.
pub struct Context {
    inner: Arc<Inner>,
    /// Keeps the transaction alive while the reference that `begin` has returned can be used. The inbox can commit only
    /// as the sole owner of the transaction. So a clone of the context starts with this field empty, and does not
    /// prevent the commit.
    borrowed: OnceLock<Arc<TransactionCell>>,
}

#[derive(Clone)]
struct Inner {
    message: Arc<Envelope<Bytes>>,
    /// The other messages of a batch.
    others: Arc<[Arc<Envelope<Bytes>>]>,
    options: CallOptions,
    origin: Option<Arc<StreamPosition>>,
    /// The messages of the call that have a [second id](ReceivedMessage::second_id), each with that id.
    second_ids: Vec<(Arc<Envelope<Bytes>>, Uuid)>,
    attempt: u32,
    deliveries: u64,
    /// This is `None` in a unit test.
    job: Option<Arc<JobControl>>,
    threads: TaskTracker,
    sink: EventSink,
    transaction: Weak<TransactionCell>,
    /// The owner of the transaction's cell in a unit test. In a consumer, the inbox owns the cell.
    _owned: Option<Arc<TransactionCell>>,
}

/// What the context knows of its consumer and its handler.
#[derive(Clone)]
pub(crate) struct CallOptions {
    pub(crate) consumer: Arc<str>,
    /// The name of the handler's inbox. It differs from `consumer` after a move.
    pub(crate) inbox: Arc<str>,
    pub(crate) versions: VersionScope,
}

impl Clone for Context {
    fn clone(&self) -> Self {
        Self::of(Arc::clone(&self.inner))
    }
}

impl Context {
    pub(crate) fn new(
        message: &ReceivedMessage,
        others: &[ReceivedMessage],
        options: CallOptions,
        job: &Arc<JobControl>,
        threads: &TaskTracker,
        sink: EventSink,
        transaction: &Arc<TransactionCell>,
    ) -> Self {
        Self::of(Inner {
            message: Arc::clone(&message.envelope),
            others: others
                .iter()
                .map(|other| Arc::clone(&other.envelope))
                .collect(),
            options,
            origin: Some(Arc::clone(&message.origin)),
            second_ids: std::iter::once(message)
                .chain(others)
                .filter_map(|message| {
                    message
                        .second_id()
                        .map(|id| (Arc::clone(&message.envelope), id))
                })
                .collect(),
            attempt: message.attempt,
            deliveries: message.deliveries,
            job: Some(Arc::clone(job)),
            threads: threads.clone(),
            sink,
            transaction: Arc::downgrade(transaction),
            _owned: None,
        })
    }

    fn of(inner: impl Into<Arc<Inner>>) -> Self {
        Self {
            inner: inner.into(),
            borrowed: OnceLock::new(),
        }
    }

    /// A context for unit tests that call a handler directly. It has a new message id, attempt 1 and no time-out.
    /// Events that are published with it are not written to the database: [`published`](Self::published) returns them.
    #[must_use]
    pub fn test() -> Self {
        let cell = Arc::default();
        Self::of(Inner {
            message: Arc::new(Envelope::for_tests(Bytes::new())),
            others: Arc::default(),
            options: CallOptions {
                consumer: Arc::from("test"),
                inbox: Arc::from("test"),
                versions: VersionScope::TEST,
            },
            origin: None,
            second_ids: Vec::new(),
            attempt: 1,
            deliveries: 1,
            job: None,
            threads: TaskTracker::new(),
            transaction: Arc::downgrade(&cell),
            _owned: Some(cell),
            sink: EventSink::Test(Arc::default()),
        })
    }

    /// Gives the context of a unit test the transaction that `begin` returns. With SeaORM, `T` is
    /// `DatabaseTransaction`. The transaction is not committed. Does nothing outside unit tests.
    #[must_use]
    pub fn with_transaction<T: Send + Sync + 'static>(self, tx: Arc<T>) -> Self {
        if let EventSink::Test(_) = &self.inner.sink
            && let Some(cell) = self.inner.transaction.upgrade()
        {
            cell.lend(tx);
        }
        self
    }

    /// Begins the transaction of a handler that has no `tx` argument. Call it after slow work outside the database.
    ///
    /// The transaction contains the message's inbox row. It commits when the handler returns `Ok`, and rolls back
    /// otherwise. If the handler already has a transaction, this returns that one.
    ///
    /// ```
    /// # use outbox_core::{Context, HandlerError};
    /// # async fn charge(_: String) -> Result<String, std::io::Error> { Ok(String::new()) }
    /// # async fn save(_: &sea_orm::DatabaseTransaction, _: String) -> Result<(), sea_orm::DbErr> { Ok(()) }
    /// # async fn example(cx: Context) -> Result<(), HandlerError> {
    /// let receipt = charge(cx.idempotency_key()).await.map_err(HandlerError::unavailable)?;
    /// let tx = cx.begin().await?;
    /// save(tx, receipt).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// This waits for a free connection, and for a database that is unavailable. The wait does not count towards the
    /// handler's time-out. A time-out layer does end the wait: the handler then runs again, without using an attempt.
    ///
    /// # Errors
    ///
    /// - [`Busy`](crate::error::StoreErrorKind::Busy): another process has handled the message meanwhile, or the message
    ///   is cancelled. In an ordered consumer, the database can also have crashed or failed over. Return the error: the
    ///   handler then runs again, without using an attempt.
    /// - [`Configuration`](crate::error::StoreErrorKind::Configuration): the consumer has no inbox, the handler has
    ///   returned, or it has a transaction of another library.
    #[cfg(feature = "sea-orm")]
    pub async fn begin(&self) -> Result<&sea_orm::DatabaseTransaction, StoreError> {
        self.begin_as().await
    }

    /// Works like `begin`, and borrows the transaction as a `T`. A layer writes `begin_as::<AnyTransaction>()`, and so
    /// gets the transaction of each handler, whether it uses SeaORM or sqlx.
    ///
    /// # Errors
    ///
    /// As `begin`.
    pub async fn begin_as<T: 'static>(&self) -> Result<&T, StoreError> {
        self.cell()?.get_or_begin().await
    }

    /// Returns the cell of the handler's transaction, and keeps it alive for as long as this value.
    pub(super) fn cell(&self) -> Result<&TransactionCell, StoreError> {
        let Some(cell) = self.inner.transaction.upgrade() else {
            return Err(cannot_begin("the handler has already returned"));
        };
        Ok(self.borrowed.get_or_init(|| cell))
    }

    /// The context of one message of a batch, for a layer. It works as
    /// [`BatchContext::for_message`](crate::BatchContext::for_message) does.
    #[must_use]
    pub fn for_message<T>(&self, message: &Envelope<T>) -> Self {
        let origin = self
            .inner
            .origin
            .clone()
            .filter(|_| message.id == self.inner.message.id);
        Self::of(Inner {
            message: Arc::new(message.with_payload(Bytes::new())),
            others: Arc::default(),
            origin,
            ..(*self.inner).clone()
        })
    }

    /// In unit tests, the events of type `E` that were published with this context so far.
    ///
    /// ```
    /// # use outbox_core::{Context, HandlerError, IntegrationEvent, OpenTx, Store};
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Serialize, Deserialize, IntegrationEvent)]
    /// # #[event(subject = "shop.shipments.created")]
    /// # struct ShipmentCreated { order_id: u64 }
    /// # async fn example<S: Store>(tx: &impl OpenTx<S>) -> Result<(), HandlerError> {
    /// let cx = Context::test();
    /// // create_shipment(event, &tx, cx.clone()).await?;
    /// # cx.publish(tx, &ShipmentCreated { order_id: 7 }).await?;
    /// let created = cx.published::<ShipmentCreated>();
    /// assert_eq!(created[0].order_id, 7);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn published<E: IntegrationEvent>(&self) -> Vec<E> {
        let EventSink::Test(events) = &self.inner.sink else {
            return Vec::new();
        };
        let events = events.lock();
        let of_type = events.iter().filter(|event| event.event_type == E::TYPE);
        of_type
            .filter_map(|event| wire::decode_payload(event.version, &event.payload).ok())
            .collect()
    }

    /// The message's id.
    #[must_use]
    pub fn message_id(&self) -> Uuid {
        self.inner.message.id
    }

    /// The consumer that handles the message.
    #[must_use]
    pub fn consumer(&self) -> &str {
        &self.inner.options.consumer
    }

    pub(super) fn inbox(&self) -> &str {
        &self.inner.options.inbox
    }

    pub(super) fn version_scope(&self) -> VersionScope {
        self.inner.options.versions
    }

    /// The event's type: the stable name that identifies this kind of event in messages.
    #[must_use]
    pub fn event_type(&self) -> &str {
        &self.inner.message.event_type
    }

    /// The version of the payload as it was published.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.inner.message.version
    }

    /// The subject that the message was published on.
    #[must_use]
    pub fn subject(&self) -> &str {
        &self.inner.message.subject
    }

    /// When the event was written, or when a delayed event was due. For a recurring event, the time for which this
    /// occurrence was scheduled.
    #[must_use]
    pub fn occurred_at(&self) -> SystemTime {
        self.inner.message.occurred_at
    }

    /// The ordering key.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.inner.message.key.as_deref()
    }

    /// The message's [tenant](Envelope::tenant). All messages of a batch have the same one.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.inner.message.tenant()
    }

    /// The id that connects a chain of messages. An event that a handler publishes gets the correlation id of the
    /// handled message.
    #[must_use]
    pub fn correlation_id(&self) -> &str {
        &self.inner.message.correlation_id
    }

    /// The id of the message whose handler published this one.
    #[must_use]
    pub fn causation_id(&self) -> Option<&str> {
        self.inner.message.causation_id.as_deref()
    }

    /// The publisher's trace context.
    #[must_use]
    pub fn trace(&self) -> &TraceContext {
        &self.inner.message.trace
    }

    /// The headers that the publisher added.
    #[must_use]
    pub fn headers(&self) -> &Headers {
        &self.inner.message.headers
    }

    /// An attribute of the CloudEvent, as [`Envelope::attribute`] returns it.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.inner.message.attribute(name)
    }

    /// The message's position in the broker's stream. `None` for [`Context::test`], and for all messages of a batch
    /// except the first.
    #[must_use]
    pub fn origin(&self) -> Option<&StreamPosition> {
        self.inner.origin.as_deref()
    }

    /// The number of this attempt: the failures so far plus one. Deploys, outages and crashes do not count.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.inner.attempt
    }

    /// How often the broker has delivered the message, including this time.
    #[must_use]
    pub fn deliveries(&self) -> u64 {
        self.inner.deliveries
    }

    /// The time until the handler's time-out, or zero after a cancellation. `None` for [`Context::test`].
    #[must_use]
    pub fn time_remaining(&self) -> Option<Duration> {
        self.job().map(|job| job.timer.remaining())
    }

    /// Returns whether the handler's time-out has passed, its message is cancelled, or the runtime stops. Long work calls this
    /// between its steps, to return early.
    ///
    /// After `true`, the handler's result is dropped. During a stop, the handler can still commit a chunk with its
    /// [checkpoint](Self::save_checkpoint), and the message is redelivered without using an attempt.
    #[must_use]
    pub fn should_stop(&self) -> bool {
        self.job()
            .is_some_and(|job| job.timer.remaining().is_zero() || job.tell_of_stop())
    }

    pub(super) fn job(&self) -> Option<&JobControl> {
        self.inner.job.as_deref()
    }

    pub(super) fn has_open_transaction(&self) -> bool {
        self.inner
            .transaction
            .upgrade()
            .is_some_and(|cell| cell.is_open())
    }

    /// Runs blocking `work` in a new thread, and returns its result. A panic of `work` is a panic of the handler.
    ///
    /// A time-out cannot stop a thread. So the message is not retried until `work` has returned, unlike with tokio's
    /// `spawn_blocking`. To return early, let `work` check [`should_stop`](Self::should_stop) on a clone of this
    /// context.
    ///
    /// # Errors
    ///
    /// The operating system could not start a thread.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = oneshot::channel();
        let running = self.inner.threads.token();
        let span = tracing::Span::current();
        let runtime = Handle::try_current();
        // Tokio's `spawn_blocking` is not used, because the process would wait for its thread before it exits. The
        // heartbeats have ended by then, so another process would handle the message while `work` still runs.
        thread::Builder::new()
            .name("outbox-blocking".to_owned())
            .spawn(move || {
                let _entered = (span.enter(), runtime.as_ref().map(Handle::enter));
                let result = panic::catch_unwind(AssertUnwindSafe(work));
                drop(running);
                let _ = sender.send(result);
            })?;
        match receiver.await.map_err(io::Error::other)? {
            Ok(value) => Ok(value),
            Err(panic) => panic::resume_unwind(panic),
        }
    }

    /// A key for effects outside the database, for example for a payment provider. It is the same for every delivery of
    /// this message to this consumer, including replays. Its form is `service.consumer:id`, with an id that is derived
    /// from the message's source and id. If that id was cancelled before, the payload counts, too.
    ///
    /// A provider ignores a second call with the same key. So if a handler makes several calls, give each one its key
    /// with [`idempotency_key_for`](Self::idempotency_key_for).
    #[must_use]
    pub fn idempotency_key(&self) -> String {
        self.key_with(self.idempotency_id())
    }

    /// The [idempotency key](Self::idempotency_key) of one of several calls that a handler makes. Each `call` gives
    /// another key, which has the same form, and does not reveal `call`.
    ///
    /// ```
    /// # let cx = outbox_core::Context::test();
    /// assert_ne!(cx.idempotency_key_for("mail to the buyer"), cx.idempotency_key_for("mail to the seller"));
    /// ```
    ///
    /// `call` must be the same in each attempt and each build. In a loop, use the item's id.
    #[must_use]
    pub fn idempotency_key_for(&self, call: impl fmt::Display) -> String {
        self.key_with(Uuid::new_v5(
            &self.idempotency_id(),
            call.to_string().as_bytes(),
        ))
    }

    fn idempotency_id(&self) -> Uuid {
        let of = |message: &Envelope<Bytes>| {
            store::in_source(&message.source, self.distinct_id(message))
        };
        let others = self.inner.others.iter();
        others.fold(of(&self.inner.message), |id, other| {
            Uuid::new_v5(&id, of(other).as_bytes())
        })
    }

    /// Returns an id that no other message of the same source has.
    fn distinct_id(&self, message: &Envelope<Bytes>) -> Uuid {
        let Envelope { id, source, .. } = message;
        let mut second_ids = self.inner.second_ids.iter();
        let second = second_ids.find(|(message, _)| message.id == *id && message.source == *source);
        second.map_or(*id, |(_, second_id)| *second_id)
    }

    fn key_with(&self, id: Uuid) -> String {
        format!("{}.{}:{id}", self.service(), self.inbox())
    }

    /// The current time: the system's time, or in a test that of the [test's clock](testing/struct.Test.html#method.clock).
    ///
    /// Use it instead of `SystemTime::now()`, so that a test which skips a month also sees that month pass.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        self.sink().encoder().now()
    }

    pub(super) fn sink(&self) -> &EventSink {
        &self.inner.sink
    }

    pub(super) fn service(&self) -> &str {
        match &self.inner.sink {
            EventSink::Bus { bus, .. } => bus.service(),
            EventSink::Test(_) => "test",
        }
    }

    /// Sets the saga that learns of the events which are published with this context.
    pub(super) fn set_saga(&self, saga: Option<Arc<SagaScope>>) {
        if let EventSink::Bus { observers, .. } = &self.inner.sink {
            *observers.saga.lock() = saga;
        }
    }

    /// Returns the consumer's store, or `None` in a unit test.
    ///
    /// # Errors
    ///
    /// The consumer has another kind of store than `S`.
    #[doc(hidden)]
    pub fn store<S: Store>(&self) -> Result<Option<&S>, StoreError> {
        Ok(self.sink().bus()?.map(Bus::store))
    }

    /// Returns the handled messages as the cause of the events that the handler publishes.
    pub(crate) fn provenance(&self) -> Provenance {
        let messages = std::iter::once(&self.inner.message).chain(&*self.inner.others);
        let observers = match &self.inner.sink {
            EventSink::Bus { observers, .. } => Some(Arc::clone(observers)),
            EventSink::Test(_) => None,
        };
        let ids = self.inner.job.as_ref().map(|job| {
            let messages = messages.clone().map(|message| self.distinct_id(message));
            let inbox = Arc::clone(&self.inner.options.inbox);
            IdSource::new(inbox, messages.collect(), Arc::clone(&job.begin_rule))
        });
        Provenance::new(messages.cloned().collect(), observers).with_ids(ids)
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("message_id", &self.inner.message.id)
            .field("consumer", &self.consumer())
            .field("event_type", &self.inner.message.event_type)
            .field("attempt", &self.inner.attempt)
            .finish_non_exhaustive()
    }
}
