//! Publishing: an event becomes a row in the caller's own transaction.

mod as_bus;
mod builder;
mod encoder;
mod hooks;
mod options;
mod provenance;
mod publishing;
mod routes;
mod timer_name;

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use futures_util::{FutureExt, future::BoxFuture};
use uuid::Uuid;

use self::routes::Routes;
use crate::{
    calls::BusCalls,
    error::{PublishError, StoreError, StoreErrorKind},
    message::event::IntegrationEvent,
    store::{
        BusTx, Cancellation, ConnectionBudget, InboxStore, OpenTx, OutboxRecord, Store, TimerRef,
        UnitOfWork,
    },
    wake::signal::{Outlet, Signals},
};

pub(crate) use self::{
    encoder::{EventEncoder, MAX_KEY},
    provenance::Provenance,
};
pub(crate) use crate::wake::signal::{Seen, Signal, Written};
pub use as_bus::AsBus;
pub use builder::BusBuilder;
pub use hooks::TestHooks;
pub use options::PublishOptions;
pub use publishing::Publishing;

/// The bus for any store. `outbox::Bus` has the documentation of its methods.
pub struct Bus<S: Store> {
    inner: Arc<Inner<S>>,
    own: Outlet,
    routes: Arc<Routes>,
}

struct Inner<S> {
    service: Arc<str>,
    /// Why the name of the service, or that of a forwarded header, is not allowed.
    name_error: Option<String>,
    version: Option<String>,
    environment: Option<String>,
    store: S,
    encoder: Arc<EventEncoder>,
    signals: Signals,
    calls: Arc<BusCalls>,
    id: BusId,
    hooks: TestHooks,
    budget: OnceLock<ConnectionBudget>,
}

/// The same for a bus and its clones.
pub(crate) type BusId = Uuid;

impl<S: Store> Bus<S> {
    /// Returns a bus that writes to the outbox of another target, and has no routes.
    #[must_use]
    pub fn with_target(&self, name: impl Into<Arc<str>>) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            own: self.inner.signals.outlet(name.into()),
            routes: Arc::default(),
        }
    }

    /// The target whose outbox this bus writes to, unless a route names others.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.own.target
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

    /// The name of the environment.
    #[must_use]
    pub fn environment(&self) -> Option<&str> {
        self.inner.environment.as_deref()
    }

    /// Refuses a service or a forwarded header whose name is not allowed.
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

    /// The store.
    #[must_use]
    pub fn store(&self) -> &S {
        &self.inner.store
    }

    /// Refuses targets for which the store has no outbox: waiting would not change that.
    pub(crate) fn check_targets(&self) -> Result<(), StoreError> {
        if let Some(problem) = routes::unknown(self.target(), &self.store().targets()) {
            return Err(routes::refused(problem));
        }
        self.routes.check()
    }

    /// All outboxes that this bus writes to.
    fn outlets(&self) -> impl Iterator<Item = &Outlet> {
        std::iter::once(&self.own).chain(self.routes.outlets())
    }

    pub(crate) fn hooks(&self) -> &TestHooks {
        &self.inner.hooks
    }

    pub(crate) fn calls(&self) -> &Arc<BusCalls> {
        &self.inner.calls
    }

    fn publishing<'a, T: Send + 'a>(
        &'a self,
        work: impl Future<Output = Result<T, PublishError>> + Send + 'a,
    ) -> Publishing<'a, T> {
        Publishing::new(async move { self.calls().publish.start().end(work.await) })
    }

    pub(crate) fn id(&self) -> BusId {
        self.inner.id
    }

    /// The handlers' connections, which all runtimes of this bus share.
    pub(crate) fn budget(&self) -> &ConnectionBudget
    where
        S: InboxStore,
    {
        self.inner.budget.get_or_init(|| {
            let store = self.store();
            ConnectionBudget::new(if store.has_single_writer() {
                1
            } else {
                store.handler_connections()
            })
        })
    }

    pub(crate) fn encoder(&self) -> &Arc<EventEncoder> {
        &self.inner.encoder
    }

    pub(crate) const fn signal(&self) -> &Arc<Signal> {
        &self.own.signal
    }

    /// Checks that the tables exist in the version that this build needs, and that the database's settings are suitable.
    pub async fn check_schema(&self) -> Result<(), StoreError> {
        self.check_service()?;
        self.store().check_schema().await
    }

    /// Publishes `event` in the transaction `tx`, with one INSERT.
    pub fn publish<'a, E: IntegrationEvent>(
        &'a self,
        tx: &'a impl OpenTx<S>,
        event: &E,
    ) -> Publishing<'a> {
        self.publish_with(tx, event, PublishOptions::new())
    }

    /// Publishes `event` with options: an id, headers, a delay, a name, a correlation id.
    pub fn publish_with<'a, E: IntegrationEvent>(
        &'a self,
        tx: &'a impl OpenTx<S>,
        event: &E,
        options: PublishOptions,
    ) -> Publishing<'a> {
        let record = self
            .encoder()
            .record(event, options, &Provenance::current());
        self.write(tx, record)
    }

    /// Publishes several events of one type with one INSERT per target, in the given order.
    pub fn publish_all<'a, 'e, E: IntegrationEvent>(
        &'a self,
        tx: &'a impl OpenTx<S>,
        events: impl IntoIterator<Item = &'e E>,
    ) -> Publishing<'a, Vec<Uuid>> {
        let provenance = Provenance::current();
        let records = events.into_iter().map(|event| {
            let options = PublishOptions::new();
            self.encoder().record(event, options, &provenance)
        });
        let records: Result<Vec<_>, _> = records.collect();
        let open = tx.for_bus();
        self.publishing(async move {
            let records = records?;
            self.insert(open, &records).await?;
            Ok(records.iter().map(|record| record.id).collect())
        })
    }

    /// Cancels a delayed event of this service in the transaction `tx`, by its name or by its id.
    pub fn cancel<'a>(
        &'a self,
        tx: &'a impl OpenTx<S>,
        timer: impl Into<TimerRef>,
    ) -> BoxFuture<'a, Result<Cancellation, StoreError>> {
        let open = tx.for_bus();
        let timer = timer.into();
        async move {
            self.check_service()?;
            match &timer {
                // No event of the caller has such a name.
                TimerRef::Name(name) if !timer_name::is_allowed(name) => Ok(Cancellation::TooLate),
                _ => {
                    let call = self.calls().cancel.start();
                    call.end(self.cancel_timer(&open?, &timer).await)
                }
            }
        }
        .boxed()
    }

    /// Writes one record, if it could be prepared.
    pub(crate) fn write<'a>(
        &'a self,
        tx: &'a impl OpenTx<S>,
        record: Result<OutboxRecord, PublishError>,
    ) -> Publishing<'a> {
        let open = tx.for_bus();
        self.publishing(async move {
            let record = record?;
            if record.delay.is_some() {
                let set = self.set_timer(open, &record).await;
                set.map_err(|error| PublishError::store(&record.event_type, error))?;
                return Ok(record.id);
            }
            if let (Some(name), Ok(open)) = (&record.name, &open) {
                let cancelled = self.cancel_timer(open, &name.into()).await;
                cancelled.map_err(|error| PublishError::store(&record.event_type, error))?;
            }
            self.insert(open, std::slice::from_ref(&record)).await?;
            Ok(record.id)
        })
    }

    async fn cancel_timer(
        &self,
        open: &BusTx<'_, S>,
        timer: &TimerRef,
    ) -> Result<Cancellation, StoreError> {
        open.watch(self.store().cancel_timer(open.tx, timer)).await
    }

    async fn set_timer(
        &self,
        open: Result<BusTx<'_, S>, StoreError>,
        record: &OutboxRecord,
    ) -> Result<(), StoreError> {
        self.check_service()?;
        let targets = self.targets_of(&record.subject)?;
        let open = open?;
        open.watch(self.store().set_timer(open.tx, &targets, record))
            .await?;
        tracing::debug!(
            message_id = %record.id, event_type = record.event_type, subject = record.subject,
            "published with a delay in a transaction"
        );
        Ok(())
    }

    /// The targets that the events of a subject go to.
    pub(crate) fn targets_of(&self, subject: &str) -> Result<Vec<&str>, StoreError> {
        let routed = self.routes.of(subject)?;
        let outlets = routed.unwrap_or(std::slice::from_ref(&self.own));
        Ok(outlets.iter().map(|outlet| &*outlet.target).collect())
    }

    async fn insert(
        &self,
        open: Result<BusTx<'_, S>, StoreError>,
        records: &[OutboxRecord],
    ) -> Result<(), PublishError> {
        let Some(first) = records.first() else {
            return Ok(());
        };
        let failed = |error| PublishError::store(&first.event_type, error);
        self.check_service().map_err(failed)?;
        let open = open.map_err(failed)?;
        let routed = self.routes.divide(records, &self.own).map_err(failed)?;
        for (outlet, records) in routed {
            let inserted = open.watch(self.insert_into(outlet, &open, &records));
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
        outlet: &Outlet,
        open: &BusTx<'_, S>,
        records: &[OutboxRecord],
    ) -> Result<(), StoreError> {
        let Outlet { target, signal } = outlet;
        // Before the INSERT, since this future may be dropped when the row has been written.
        signal.touch(records.iter().map(|record| record.id), open.unit.is_some());
        let row = match (open.unit, records) {
            (Some(unit), [record]) if unit.can_keep(signal, record) => {
                self.store()
                    .insert_returning(open.tx, target, record)
                    .await?
            }
            _ => {
                self.store().insert(open.tx, target, records).await?;
                None
            }
        };
        if let Some(unit) = open.unit {
            unit.inserted(signal, row);
        }
        Ok(())
    }

    /// Awaits the store's `begin` of a transaction for the application, and adds the bus's part.
    pub async fn begin<T>(
        &self,
        begin: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<(T, UnitOfWork), StoreError> {
        let written = Written::since_now(self.outlets().map(|outlet| &outlet.signal));
        let tx = self.calls().begin.start().end(begin.await)?;
        Ok((tx, UnitOfWork::new(written, Arc::clone(self.calls()))))
    }

    /// Notifies the relays that events were committed.
    pub fn notify_relay(&self) {
        let others = self.outlets().filter(|outlet| outlet.signal.committed());
        if others.count() > 0 {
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
