//! This module keeps the positions of a runtime's consumers: when they subscribe, periodically, and when they stop.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::{
    baseline::Doubt,
    consumer::{AwaitsOperator, ConsumerPosition, Look},
    failover, notices,
    observation::MissingDurables,
    scan::Identify,
};
use crate::{
    broker::{
        Broker, BrokerError, BrokerErrorKind, Comparer, ConsumerProgress, ConsumerSpec,
        ReadPosition, StartAt, Subscription,
    },
    bus::Bus,
    error::BoxError,
    pauses::Pauses,
    periods::Periods,
    store::{DatabaseServer, Loss, RuntimeStore},
};

/// Decides whether this process's database is the one that serves the service.
pub(crate) trait ProcessAdmission: Send + Sync {
    fn until_admitted(&self) -> BoxFuture<'_, Result<(), BrokerError>>;

    fn is_displaced(&self) -> bool;
}

/// Keeps the positions of one runtime's consumers. Clones share their knowledge.
#[derive(Clone)]
pub(crate) struct PositionKeeper<S: RuntimeStore> {
    bus: Bus<S>,
    broker: Broker,
    pauses: Pauses,
    /// The consumers on JetStream that have subscribed, by their names.
    consumers: Arc<Mutex<BTreeMap<String, Arc<ConsumerPosition<S>>>>>,
    has_due: Arc<Notify>,
    admission: Option<Arc<dyn ProcessAdmission>>,
}

impl<S: RuntimeStore> PositionKeeper<S> {
    pub(crate) fn new(bus: &Bus<S>, broker: &Broker, pauses: &Pauses) -> Self {
        Self {
            bus: bus.clone(),
            broker: broker.clone(),
            pauses: pauses.clone(),
            consumers: Arc::default(),
            has_due: Arc::default(),
            admission: None,
        }
    }

    /// Opens consumers only after the process is admitted.
    pub(crate) fn after(self, admission: impl ProcessAdmission + 'static) -> Self {
        Self {
            admission: Some(Arc::new(admission)),
            ..self
        }
    }

    /// Opens a consumer where the database says that it continues.
    pub(crate) async fn subscribe(
        &self,
        spec: &ConsumerSpec,
        handlers: Option<Arc<dyn Identify>>,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        if let Some(admission) = &self.admission {
            admission.until_admitted().await?;
        }
        let store = self.bus.store();
        let Some(direct) = store.direct_broker(&self.broker).await? else {
            return store.subscribe(&self.broker, spec).await;
        };
        let new = || ConsumerPosition {
            bus: self.bus.clone(),
            broker: self.broker.clone(),
            direct,
            pauses: self.pauses.clone(),
            spec: spec.clone(),
            handlers,
            knowledge: Mutex::default(),
            is_due: false.into(),
        };
        let consumer = Arc::clone(
            self.consumers
                .lock()
                .entry(spec.name.clone())
                .or_insert_with(|| Arc::new(new())),
        );
        let failed = |error| consumer.as_broker_error(error);
        let before = consumer
            .record(None, MissingDurables::Keep)
            .await
            .map_err(failed)?;
        let is_new = before.streams.is_empty();
        let mut spec = consumer
            .starting_at(before.streams, before.rewind)
            .await
            .map_err(failed)?;
        spec.recorded.comparer = Some(consumer.clone());
        let subscription = match store.subscribe(&self.broker, &spec).await {
            // The inbox shows what the consumer has handled, and thus where the broker should continue.
            Err(error) if error.kind() == BrokerErrorKind::PositionLost => {
                spec.history = consumer.history().await.map_err(failed)?;
                store.subscribe(&self.broker, &spec).await?
            }
            opened => opened?,
        };
        // A new durable gets its record before its first message, so that no backup lacks it.
        let after = consumer
            .record(None, MissingDurables::Forget)
            .await
            .map_err(failed)?;
        if is_new && spec.start == StartAt::Beginning && spec.recorded.moved.is_empty() {
            self.note_late_start(&spec.name, &after.streams);
        }
        self.wake_if_due(&consumer);
        Ok(subscription)
    }

    fn wake_if_due(&self, consumer: &ConsumerPosition<S>) {
        if consumer.is_due() && !consumer.has_transfer() {
            self.has_due.notify_one();
        }
    }

    /// Returns a consumer whose position this process may write.
    fn admitted(&self, name: &str) -> Option<Arc<ConsumerPosition<S>>> {
        let is_displaced = self
            .admission
            .as_deref()
            .is_some_and(ProcessAdmission::is_displaced);
        self.consumers
            .lock()
            .get(name)
            .filter(|_| !is_displaced)
            .cloned()
    }

    /// Reads what [`watch`](Self::watch) must know before the broker is observed.
    pub(crate) async fn server(
        &self,
        specs: &[ConsumerSpec],
    ) -> Result<Option<DatabaseServer>, BoxError> {
        let needs_server = match &self.broker {
            Broker::Direct(_) => true,
            Broker::Source(source) => !source.can_rewind(),
            Broker::Database(_) => false,
        };
        if !needs_server || specs.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.bus.store().database_server().await?))
    }

    /// Records a doubt or the advance of one consumer. `rows` and `server` must have been read before `progress`.
    pub(crate) async fn watch(
        &self,
        name: &str,
        rows: &[Loss],
        server: &DatabaseServer,
        progress: &[ConsumerProgress],
    ) -> Result<(), BoxError> {
        let row = rows.iter().find(|row| row.consumer == name);
        if let Broker::Source(_) = self.broker {
            return Ok(
                failover::watch_server(self.bus.store(), &self.broker, name, row, server).await?,
            );
        }
        // The subscription creates missing durables, and knows what else is wrong.
        let own = progress
            .iter()
            .find(|progress| progress.name == name && !progress.positions.is_empty());
        if let Some((consumer, own)) = self.admitted(name).zip(own) {
            let look = Look::new(row.cloned(), server.clone(), own.positions.clone());
            consumer.record(Some(look), MissingDurables::Keep).await?;
            self.wake_if_due(&consumer);
        }
        Ok(())
    }

    /// Waits until a consumer without a transfer has a range to compare, and compares each such consumer beside its handlers.
    pub(crate) async fn compare_due(&self) -> Result<(), BoxError> {
        let _ = timeout(
            Periods::current().consumer_watch * 2,
            self.has_due.notified(),
        )
        .await;
        let names = Vec::from_iter(self.consumers.lock().keys().cloned());
        let mut compared = Ok(());
        for consumer in names.iter().filter_map(|name| self.admitted(name)) {
            // After a conflict, the other process continues, and this one waits for its next watch.
            if consumer.is_due() && !consumer.has_transfer() && !consumer.is_paused() {
                match consumer.try_compare().await {
                    Err(error) if !error.is::<AwaitsOperator>() => compared = Err(error),
                    _ => {}
                }
            }
        }
        compared
    }

    /// Doubts all positions, because a process with another database can have settled messages.
    pub(crate) fn raise(&self, doubt: Doubt) {
        self.consumers
            .lock()
            .values()
            .for_each(|consumer| consumer.raise(doubt));
    }

    /// Writes the last position of a consumer that has stopped, so that the next start has nothing to compare.
    pub(crate) async fn record_last(&self, name: &str) -> Result<(), BoxError> {
        match self.admitted(name) {
            // Another process can hold the lease of the transfer.
            Some(consumer) if consumer.has_transfer() || consumer.is_paused() => {
                consumer.record(None, MissingDurables::Keep).await.map(drop)
            }
            Some(consumer) => consumer.try_compare().await.map(drop),
            None => Ok(()),
        }
    }

    fn note_late_start(&self, consumer: &str, positions: &[ReadPosition]) {
        for ReadPosition { window, .. } in positions {
            if window.first_sequence > 1 && window.deliveries == 0 && !window.deletes_handled {
                let notice =
                    notices::late_start(consumer, &window.stream, window.first_sequence - 1);
                self.bus.store().add_notice(notice);
            }
        }
    }
}
