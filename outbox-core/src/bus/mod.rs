//! Publishes events. The bus encodes an event, and inserts its row in the caller's own transaction.

mod as_bus;
mod begin;
mod builder;
mod encoder;
mod event_id;
mod future;
mod hooks;
mod options;
mod outgoing;
mod provenance;
mod routes;
mod saga_scope;
mod statements;
mod timer_name;

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use futures_util::{FutureExt, future::BoxFuture};
use uuid::Uuid;

use self::routes::{RoutedRecords, TargetRoutes};
use crate::{
    calls::BusCalls,
    error::{PublishError, PublishErrorKind, StoreError, StoreErrorKind},
    message::{
        event::IntegrationEvent,
        headers,
        taken_request::{RequestFailure, TakenRequest},
        wire::AFTER_CANCELLATION,
    },
    store::{
        BusTx, Cancellation, ConnectionBudget, InboxStore, Isolation, MessageKey, OutboxRecord,
        Preparation, PublishTx, Store, TimerRef, Tracked,
    },
    telemetry::Metrics,
    wake::{
        signal::{LeaderLocation, TargetOutbox, WakeSignal, WakeSignals, wake_after_commit},
        unread::CommitKind,
    },
};

pub(crate) use self::{
    encoder::EventEncoder,
    event_id::IdSource,
    provenance::{Provenance, PublishObservers},
    saga_scope::SagaEvents,
};
pub use as_bus::AsBus;
pub use builder::BusBuilder;
pub use future::Publishing;
pub use hooks::TestHooks;
pub use options::{Due, PublishOptions};
pub use outgoing::OutgoingEvent;
pub use saga_scope::{SagaScope, SentEvents, SentSteps};

/// The bus, generic over the database layer `S`. Users see its wrapper `outbox::Bus`, which has the full documentation
/// of the methods.
pub struct Bus<S: Store> {
    inner: Arc<Inner<S>>,
    /// The outbox for the events that no route matches.
    own: TargetOutbox,
    routes: Arc<TargetRoutes>,
    /// Whether a handler may begin transactions on this bus without the `BeginRule`.
    may_repeat: bool,
    isolation: Option<Isolation>,
}

struct Inner<S> {
    service: Arc<str>,
    /// The reason why the name of the service or of a forwarded header is not allowed. `BusBuilder::build` returns no
    /// error, so the bus's methods return this reason as their error.
    name_error: Option<String>,
    version: Option<String>,
    environment: Option<String>,
    store: S,
    encoder: Arc<EventEncoder>,
    signals: WakeSignals,
    calls: Arc<BusCalls>,
    metrics: Metrics,
    id: BusId,
    hooks: TestHooks,
    preparations: Vec<Preparation>,
    budget: OnceLock<ConnectionBudget>,
}

/// The identity that a bus shares with its clones.
pub(crate) type BusId = Uuid;

impl<S: Store> Bus<S> {
    /// Returns a bus that writes to the outbox of another target, and has no routes.
    #[must_use]
    pub fn with_target(&self, name: impl Into<Arc<str>>) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            own: self.inner.signals.outbox(name.into()),
            routes: Arc::default(),
            may_repeat: self.may_repeat,
            isolation: self.isolation,
        }
    }

    /// Returns a bus whose transactions can commit beside a handler's.
    #[must_use]
    pub fn may_repeat(&self) -> Self {
        Self {
            may_repeat: true,
            ..self.clone()
        }
    }

    /// The target whose outbox this bus writes to, unless a route names others.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.own.target
    }

    /// The name of the subject's field and of the header that have the tenant.
    #[must_use]
    pub fn tenant_name(&self) -> &Arc<str> {
        self.encoder().tenant_name()
    }

    /// The name of the service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.inner.service
    }

    pub(crate) fn shared_service(&self) -> &Arc<str> {
        &self.inner.service
    }

    pub(crate) fn version(&self) -> Option<&str> {
        self.inner.version.as_deref()
    }

    /// The CloudEvents `source` of published events.
    #[must_use]
    pub fn source(&self) -> &str {
        self.encoder().source()
    }

    /// The environment that the builder was given, such as `production`.
    #[must_use]
    pub fn environment(&self) -> Option<&str> {
        self.inner.environment.as_deref()
    }

    /// Returns an error if the builder was given an invalid name for the service or for a forwarded header.
    pub fn check_service(&self) -> Result<(), StoreError> {
        match &self.inner.name_error {
            Some(why) => Err(StoreError::new(
                StoreErrorKind::Configuration,
                "use the bus",
                why.clone(),
            )),
            None => Ok(()),
        }
    }

    /// The database layer through which the bus reads and writes its tables.
    #[must_use]
    pub fn store(&self) -> &S {
        &self.inner.store
    }

    /// Refuses invalid routes, and targets for which the store has no outbox. Retries cannot repair these errors.
    pub(crate) fn check_targets(&self) -> Result<(), StoreError> {
        if let Some(problem) = routes::unknown_target(self.target(), &self.store().targets()) {
            return Err(routes::configuration_error(problem));
        }
        self.routes.check()
    }

    /// Returns all outboxes that this bus writes to.
    fn outboxes(&self) -> impl Iterator<Item = &TargetOutbox> {
        std::iter::once(&self.own).chain(self.routes.outboxes())
    }

    pub(crate) fn hooks(&self) -> &TestHooks {
        &self.inner.hooks
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    pub(crate) fn calls(&self) -> &Arc<BusCalls> {
        &self.inner.calls
    }

    /// Wraps `work` in the future that `publish` returns, and tracks its failures for the health report.
    fn publishing<'a, T: Send + 'a>(
        &'a self,
        work: impl Future<Output = Result<T, PublishError>> + Send + 'a,
    ) -> Publishing<'a, T> {
        Publishing::new(async move { self.calls().publish.start().end(work.await) })
    }

    pub(crate) fn id(&self) -> BusId {
        self.inner.id
    }

    /// Returns the budget that divides the handlers' database connections among the consumers. All runtimes of this bus
    /// use the same budget.
    pub(crate) fn budget(&self) -> &ConnectionBudget
    where
        S: InboxStore,
    {
        self.inner.budget.get_or_init(|| {
            let store = self.store();
            let connections = if store.has_single_writer() {
                1
            } else {
                store.handler_connections()
            };
            ConnectionBudget::new(connections)
        })
    }

    pub(crate) fn encoder(&self) -> &Arc<EventEncoder> {
        &self.inner.encoder
    }

    pub(crate) const fn signal(&self) -> &Arc<WakeSignal> {
        &self.own.signal
    }

    /// Checks that the tables exist in the version that this release of outbox needs, and that the database's settings
    /// are suitable.
    pub async fn check_schema(&self) -> Result<(), StoreError> {
        self.check_service()?;
        self.store().check_schema().await
    }

    /// Publishes `event` in the transaction `tx`, with one INSERT.
    pub fn publish<'a, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        event: &E,
    ) -> Publishing<'a> {
        self.publish_with(tx, event, PublishOptions::new())
    }

    /// Publishes `event` with options: an id, headers, a delay, a name, a correlation id.
    pub fn publish_with<'a, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        event: &E,
        options: PublishOptions,
    ) -> Publishing<'a> {
        let tx = tx.into_bus_tx();
        let provenance = Provenance::current().within(&tx);
        let record = self.encoder().record(event, options, &provenance);
        self.write(tx, record, &provenance)
    }

    /// Tells the asker of `request` that it has failed, outside a handler.
    #[doc(hidden)]
    pub fn fail_request<'a>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        request: &TakenRequest,
        failure: RequestFailure,
    ) -> Publishing<'a> {
        let provenance = Provenance::none();
        let record = self.encoder().failure(request, failure, &provenance);
        self.write(tx.into_bus_tx(), record, &provenance)
    }

    /// Publishes several events of one type, in the given order, each with the same options.
    pub fn publish_all<'a, 'e, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        events: impl IntoIterator<Item = &'e E>,
        options: &PublishOptions,
    ) -> Publishing<'a, Vec<Uuid>> {
        let tx = tx.into_bus_tx();
        let provenance = Provenance::current().within(&tx);
        let records = self.encoder().records(events, options, &provenance);
        self.write_all(tx, records, provenance)
    }

    /// Writes encoded events of one type. One INSERT writes many events.
    pub(crate) fn write_all<'a>(
        &'a self,
        bus_tx: Result<BusTx<'a, S>, StoreError>,
        records: Result<Vec<OutboxRecord>, PublishError>,
        provenance: Provenance,
    ) -> Publishing<'a, Vec<Uuid>> {
        self.publishing(async move {
            let mut records = records?;
            self.derive_ids(&bus_tx, &mut records, provenance.in_doubt())
                .await?;
            self.track(&bus_tx, &records).await?;
            let is_delayed = records.iter().any(|record| record.delay.is_some());
            match bus_tx {
                // The row of a delayed event has the number of its targets, which a route can change for each subject.
                Ok(bus_tx) if is_delayed && self.routes.outboxes().next().is_some() => {
                    for record in &records {
                        self.write_event(Ok(bus_tx.clone()), record).await?;
                    }
                }
                bus_tx => self.insert(bus_tx, &records).await?,
            }
            if let Some(saga) = provenance.saga() {
                records.iter().for_each(|record| saga.record(record));
            }
            Ok(records.iter().map(|record| record.id).collect())
        })
    }

    /// Cancels a delayed event of this service in the transaction `tx`, by its name or by its id.
    pub fn cancel<'a>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        timer: impl Into<TimerRef>,
    ) -> BoxFuture<'a, Result<Cancellation, StoreError>> {
        self.cancel_for(tx, timer.into(), Provenance::current().tenant())
    }

    /// Works like [`cancel`](Self::cancel), and leaves the messages of other tenants as they are.
    pub(crate) fn cancel_for<'a>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        timer: TimerRef,
        tenant: Option<Arc<str>>,
    ) -> BoxFuture<'a, Result<Cancellation, StoreError>> {
        let bus_tx = tx.into_bus_tx();
        async move {
            self.check_service()?;
            // `publish` refuses an invalid name, so no event of the caller can have it, and there is nothing to cancel.
            // Names that begin with `schedule:` are invalid too, so the caller cannot cancel a schedule's timer.
            if let TimerRef::Name(name) = &timer
                && !timer_name::is_allowed(name)
            {
                return Ok(Cancellation::TooLate);
            }
            let call = self.calls().cancel.start();
            call.end(
                self.cancel_or_request(&bus_tx?, &timer, tenant.as_deref())
                    .await,
            )
        }
        .boxed()
    }

    /// Writes one encoded event. If the encoding has failed, the returned future reports that error.
    pub(crate) fn write<'a>(
        &'a self,
        bus_tx: Result<BusTx<'a, S>, StoreError>,
        record: Result<OutboxRecord, PublishError>,
        provenance: &Provenance,
    ) -> Publishing<'a> {
        let saga = provenance.saga();
        let in_doubt = provenance.in_doubt();
        self.publishing(async move {
            let mut record = record?;
            self.derive_ids(&bus_tx, std::slice::from_mut(&mut record), in_doubt)
                .await?;
            if self.track(&bus_tx, std::slice::from_ref(&record)).await? == Tracked::New {
                self.follow_cancellation(&bus_tx, &mut record).await?;
                self.write_event(bus_tx, &record).await?;
                saga.inspect(|saga| saga.record(&record));
            }
            Ok(record.id)
        })
    }

    async fn derive_ids(
        &self,
        bus_tx: &Result<BusTx<'_, S>, StoreError>,
        records: &mut [OutboxRecord],
        in_doubt: Option<Box<Provenance>>,
    ) -> Result<(), PublishError> {
        let (Some(provenance), Ok(bus_tx), Some(first)) = (in_doubt, bus_tx, records.first())
        else {
            return Ok(());
        };
        let event_type = first.event_type.clone();
        let deriving =
            Box::pin(provenance.derive_ids(self.store(), self.service(), bus_tx, records));
        deriving
            .await
            .map_err(|error| PublishError::store(&event_type, error))
    }

    /// Names the latest cancellation of a given id in a header, so that consumers do not apply it to `record`.
    async fn follow_cancellation(
        &self,
        bus_tx: &Result<BusTx<'_, S>, StoreError>,
        record: &mut OutboxRecord,
    ) -> Result<(), PublishError> {
        let (true, Ok(bus_tx)) = (record.has_given_id, bus_tx) else {
            return Ok(());
        };
        let failed = |error| PublishError::store(&record.event_type, error);
        self.check_service().map_err(failed)?;
        let key = MessageKey::new(record.id, self.encoder().source(), "", &[]);
        let following = self.store().follow_cancellation(bus_tx.writer.clone(), key);
        if let Some(latest) = bus_tx.watch(following).await.map_err(failed)? {
            headers::push_line(&mut record.headers, AFTER_CANCELLATION, &latest.to_string());
        }
        Ok(())
    }

    /// Changes the rows of the requests that `records` open or close. The records have one type.
    async fn track(
        &self,
        bus_tx: &Result<BusTx<'_, S>, StoreError>,
        records: &[OutboxRecord],
    ) -> Result<Tracked, PublishError> {
        let first = records.first().filter(|first| first.tracking.is_some());
        // Without a transaction, the write of the event fails next.
        let (Some(first), Ok(bus_tx)) = (first, bus_tx) else {
            return Ok(Tracked::New);
        };
        let failed = |error| PublishError::store(&first.event_type, error);
        self.check_service().map_err(failed)?;
        let tracking = self.store().track_requests(bus_tx.writer.clone(), records);
        match bus_tx.watch(tracking).await.map_err(failed)? {
            Tracked::ReusedId => Err(PublishError::new(
                PublishErrorKind::ReusedId,
                format!(
                    "request `{}` has the id {}, which another request of this service has: give each request a new id. \
                     Only a caller can repeat a request, with the same tenant, subject and payload, and not after its cancellation. \
                     A `HashSet` changes its order, and with it the payload: use `BTreeSet`",
                    first.event_type, first.id
                ),
            )),
            tracked => Ok(tracked),
        }
    }

    /// Writes one event into the outbox, or as a delayed event.
    async fn write_event(
        &self,
        bus_tx: Result<BusTx<'_, S>, StoreError>,
        record: &OutboxRecord,
    ) -> Result<(), PublishError> {
        let failed = |error| PublishError::store(&record.event_type, error);
        if record.delay.is_some() {
            return self.set_timer(bus_tx, record).await.map_err(failed);
        }
        // A named event without a delay replaces the delayed event of that name.
        if let (Some(name), Ok(bus_tx)) = (&record.name, &bus_tx) {
            let cancelled = self
                .cancel_timer(bus_tx, &name.into(), record.tenant().as_deref())
                .await;
            cancelled.map_err(failed)?;
        }
        self.insert(bus_tx, std::slice::from_ref(record)).await
    }

    /// Cancels a timer. For an id that no timer has, requests the cancellation from the service's consumers.
    async fn cancel_or_request(
        &self,
        bus_tx: &BusTx<'_, S>,
        timer: &TimerRef,
        tenant: Option<&str>,
    ) -> Result<Cancellation, StoreError> {
        let result = self.cancel_timer(bus_tx, timer, tenant).await?;
        let TimerRef::Id(id) = *timer else {
            return Ok(result);
        };
        let result = if result.is_cancelled() {
            result
        } else {
            Cancellation::Requested
        };
        let record = self
            .store()
            .record_cancellation(bus_tx.writer.clone(), id, result, tenant);
        bus_tx.watch(record).await.map(|()| result)
    }

    async fn cancel_timer(
        &self,
        bus_tx: &BusTx<'_, S>,
        timer: &TimerRef,
        tenant: Option<&str>,
    ) -> Result<Cancellation, StoreError> {
        bus_tx
            .watch(
                self.store()
                    .cancel_timer(bus_tx.writer.clone(), timer, tenant),
            )
            .await
    }

    async fn set_timer(
        &self,
        bus_tx: Result<BusTx<'_, S>, StoreError>,
        record: &OutboxRecord,
    ) -> Result<(), StoreError> {
        self.check_service()?;
        let targets = self.targets_of(&record.subject)?;
        let bus_tx = bus_tx?;
        bus_tx
            .watch(
                self.store()
                    .set_timer(bus_tx.writer.clone(), &targets, record),
            )
            .await?;
        tracing::debug!(
            message_id = %record.id, event_type = record.event_type, subject = record.subject,
            "published with a delay in a transaction"
        );
        Ok(())
    }

    /// Returns the targets that the events of a subject go to.
    pub(crate) fn targets_of(&self, subject: &str) -> Result<Vec<&str>, StoreError> {
        let outboxes = self.outboxes_of(subject)?;
        Ok(outboxes.iter().map(|outbox| &*outbox.target).collect())
    }

    fn outboxes_of(&self, subject: &str) -> Result<&[TargetOutbox], StoreError> {
        let routed = self.routes.find(subject)?;
        Ok(routed.unwrap_or(std::slice::from_ref(&self.own)))
    }

    async fn insert(
        &self,
        bus_tx: Result<BusTx<'_, S>, StoreError>,
        records: &[OutboxRecord],
    ) -> Result<(), PublishError> {
        let Some(first) = records.first() else {
            return Ok(());
        };
        let failed = |error| PublishError::store(&first.event_type, error);
        self.check_service().map_err(failed)?;
        let bus_tx = bus_tx.map_err(failed)?;
        let routed = self.routes.divide(records, &self.own).map_err(failed)?;
        for RoutedRecords { outbox, records } in routed {
            let inserted = bus_tx.watch(self.insert_into(outbox, &bus_tx, &records));
            inserted.await.map_err(failed)?;
        }
        tracing::debug!(
            message_id = %first.id, event_type = first.event_type, subject = first.subject, events = records.len(),
            "published in a transaction"
        );
        Ok(())
    }

    async fn insert_into(
        &self,
        outbox: &TargetOutbox,
        bus_tx: &BusTx<'_, S>,
        records: &[OutboxRecord],
    ) -> Result<(), StoreError> {
        let TargetOutbox { target, signal } = outbox;
        let commit = match bus_tx.unit {
            Some(_) => CommitKind::Notifying,
            None => CommitKind::Silent,
        };
        // The write is recorded before the INSERT. If this future is dropped during the INSERT, the database may still
        // get the row, and the relay must learn of that row after the commit.
        signal.record_write(records.iter().map(|record| record.id), commit);
        let row = match (bus_tx.unit, records) {
            (Some(unit), [record]) if unit.can_keep(signal, record) => {
                self.store()
                    .insert_returning(bus_tx.writer.clone(), target, record)
                    .await?
            }
            _ => {
                self.store()
                    .insert(bus_tx.writer.clone(), target, records)
                    .await?;
                None
            }
        };
        if let Some(unit) = bus_tx.unit {
            unit.inserted(signal, row);
        }
        Ok(())
    }

    /// Notifies the relays that events were committed.
    pub fn notify_relay(&self) {
        let signals = self.outboxes().map(|outbox| &*outbox.signal);
        if wake_after_commit(signals) == LeaderLocation::Elsewhere {
            self.store().notify();
        }
    }
}

impl<S: Store> Clone for Bus<S> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            own: self.own.clone(),
            routes: Arc::clone(&self.routes),
            may_repeat: self.may_repeat,
            isolation: self.isolation,
        }
    }
}

impl<S: Store> fmt::Debug for Bus<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bus")
            .field("service", &self.service())
            .field("target", &self.own.target)
            .finish_non_exhaustive()
    }
}

impl<S: Store> AsRef<Self> for Bus<S> {
    fn as_ref(&self) -> &Self {
        self
    }
}
