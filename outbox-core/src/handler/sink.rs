//! Defines the destination of the events that a handler publishes.

use std::{
    any::Any,
    sync::{Arc, LazyLock, atomic::Ordering},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{HandlerError, TransactionCell};
use crate::{
    bus::{Bus, EventEncoder, Provenance, PublishObservers},
    error::{PublishError, StoreError, StoreErrorKind},
    store::{BusTx, OutboxRecord, SqlStatement, Store, TimerRef},
};

/// The destination of the events that a handler publishes.
#[derive(Clone)]
pub(crate) enum EventSink {
    /// The events go to the outbox of a bus.
    Bus {
        bus: Arc<dyn AnyBus>,
        observers: Arc<PublishObservers>,
    },
    /// The events stay in a list, which a unit test reads with `Context::published`.
    Test(Arc<Mutex<Vec<OutboxRecord>>>),
}

impl EventSink {
    pub(crate) fn new<S: Store>(bus: Arc<Bus<S>>) -> Self {
        Self::Bus {
            bus,
            observers: Arc::default(),
        }
    }

    pub(crate) fn was_used(&self) -> bool {
        matches!(self, Self::Bus { observers, .. } if observers.has_published.load(Ordering::Relaxed))
    }

    pub(super) fn encoder(&self) -> &EventEncoder {
        static FOR_TESTS: LazyLock<EventEncoder> = LazyLock::new(EventEncoder::for_tests);
        match self {
            Self::Bus { bus, .. } => bus.encoder(),
            Self::Test(_) => &FOR_TESTS,
        }
    }

    /// Returns the bus, or `None` in a unit test. Fails if the bus has another kind of store than `S`.
    pub(super) fn bus<S: Store>(&self) -> Result<Option<&Bus<S>>, StoreError> {
        let Self::Bus { bus, .. } = self else {
            return Ok(None);
        };
        let bus: &dyn Any = bus.as_ref();
        bus.downcast_ref().map(Some).ok_or_else(|| {
            let why = "the transaction and the consumer belong to different kinds of store";
            StoreError::new(StoreErrorKind::Configuration, "find the store", why)
        })
    }

    /// In a unit test, keeps `record` for `Context::published`.
    pub(super) fn keep(&self, record: OutboxRecord) {
        if let Some(name) = &record.name {
            self.forget(&name.into());
        }
        if let Self::Test(events) = self {
            events.lock().push(record);
        }
    }

    /// In a unit test, removes the delayed events that `timer` refers to.
    pub(super) fn forget(&self, timer: &TimerRef) {
        let is_meant = |event: &OutboxRecord| match timer {
            TimerRef::Name(name) => event.name.as_ref() == Some(name),
            TimerRef::Id(id) => event.id == *id,
        };
        if let Self::Test(events) = self {
            let mut events = events.lock();
            events.retain(|event| event.delay.is_none() || !is_meant(event));
        }
    }
}

/// A [`Bus`] with its store's type erased, so that `Context` has no type parameter.
pub(crate) trait AnyBus: Any + Send + Sync {
    fn service(&self) -> &str;

    fn encoder(&self) -> &EventEncoder;

    fn statements_of(&self, record: &OutboxRecord) -> Result<Vec<SqlStatement>, PublishError>;

    /// Writes `record` in the transaction of `cell`, and begins that transaction if it is not open.
    fn write_in_own_transaction<'a>(
        &'a self,
        cell: &'a TransactionCell,
        record: OutboxRecord,
        provenance: Provenance,
    ) -> BoxFuture<'a, Result<(), HandlerError>>;
}

impl<S: Store> AnyBus for Bus<S> {
    fn service(&self) -> &str {
        Self::service(self)
    }

    fn encoder(&self) -> &EventEncoder {
        Self::encoder(self)
    }

    fn statements_of(&self, record: &OutboxRecord) -> Result<Vec<SqlStatement>, PublishError> {
        Self::statements_of(self, record)
    }

    fn write_in_own_transaction<'a>(
        &'a self,
        cell: &'a TransactionCell,
        record: OutboxRecord,
        provenance: Provenance,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(async move {
            let tx = cell.get_or_begin::<S::Tx>().await?;
            let bus_tx = BusTx::unwatched(tx.into());
            self.write(Ok(bus_tx), Ok(record), &provenance).await?;
            Ok(())
        })
    }
}
