//! Links an event to the messages whose handler publishes it. The event inherits their correlation id, their trace context
//! and their forwarded headers.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;
use uuid::Uuid;

use super::{
    event_id::{IdSource, Ordinals},
    saga_scope::SagaScope,
};
use crate::{
    error::{PublishError, PublishErrorKind, StoreError},
    message::envelope::Envelope,
    store::{BusTx, Store},
    tenant,
};

tokio::task_local! {
    /// The provenance of the handler that is being polled. `Bus::publish` reads it, so that an event inherits from the
    /// handled message even if the handler does not use `Context::publish`.
    static CURRENT: Provenance;
}

/// What the inbox and a saga learn about the events that a handler publishes.
#[derive(Debug, Default)]
pub(crate) struct PublishObservers {
    /// Each publish sets this flag. The inbox then notifies the relay after the handler's commit.
    pub(crate) has_published: AtomicBool,
    /// The saga that the handler has locked.
    pub(crate) saga: Mutex<Option<Arc<SagaScope>>>,
    ordinals: Ordinals,
}

/// Where an event comes from: the handled messages, if it is published by a handler.
#[derive(Debug, Clone)]
pub(crate) struct Provenance {
    /// The handled messages. Only the handler of a batch has more than one.
    messages: Vec<Arc<Envelope<Bytes>>>,
    observers: Option<Arc<PublishObservers>>,
    ids: Option<IdSource>,
}

impl Provenance {
    pub(crate) const fn new(
        messages: Vec<Arc<Envelope<Bytes>>>,
        observers: Option<Arc<PublishObservers>>,
    ) -> Self {
        Self {
            messages,
            observers,
            ids: None,
        }
    }

    pub(crate) fn with_ids(self, ids: Option<IdSource>) -> Self {
        Self { ids, ..self }
    }

    /// Returns the provenance of the events that are published in `tx`.
    pub(crate) fn within<S: Store>(mut self, tx: &Result<BusTx<'_, S>, StoreError>) -> Self {
        if let Some(unit) = tx.as_ref().ok().and_then(|tx| tx.unit) {
            self.ids = self.ids.and_then(|ids| ids.within(unit));
        }
        self
    }

    /// Returns the id of an event for which the publisher has given none.
    pub(super) fn next_id(&self, service: &str, event_type: &str) -> Uuid {
        let derived = self.ids.as_ref().zip(self.observers.as_ref());
        derived
            .and_then(|(ids, observers)| {
                ids.next(service, &self.messages, event_type, &observers.ordinals)
            })
            .unwrap_or_else(Uuid::now_v7)
    }

    pub(crate) const fn none() -> Self {
        Self::new(Vec::new(), None)
    }

    /// Returns the provenance of the running handler. Outside a handler, the provenance is empty.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or(Self::none())
    }

    /// Makes this provenance [current](Self::current) for `handler`. Tasks that the handler spawns do not inherit it.
    pub(crate) fn scope<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }

    /// Returns the handled message from which a published event gets its correlation id, its causation id and its trace
    /// context. In a batch, that is the first message.
    pub(super) fn cause(&self) -> Option<&Envelope<Bytes>> {
        self.messages.first().map(Arc::as_ref)
    }

    /// Returns the caller's tenant. The messages of a batch have one tenant.
    pub(crate) fn tenant(&self) -> Option<Arc<str>> {
        tenant::current_or(self.cause().and_then(|cause| cause.tenant.as_ref()))
    }

    /// Returns the [hop count](Envelope::hop_count) of a published event without a delay, if the event needs the attribute.
    pub(super) fn next_hop_count(&self) -> Option<u32> {
        let count = self.cause()?.hop_count().saturating_add(1);
        (count > 1).then_some(count)
    }

    pub(super) fn note_publish(&self) {
        if let Some(observers) = &self.observers {
            observers.has_published.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the saga whose handler publishes the event.
    pub(super) fn saga(&self) -> Option<Arc<SagaScope>> {
        self.observers.as_ref()?.saga.lock().clone()
    }

    /// Returns the values of a forwarded header in the handled messages.
    ///
    /// Returns an error if the messages of a batch have different values, because no value would be right for the
    /// event. The error fails the batch, and the consumer runs the messages again in smaller batches.
    pub(super) fn header<'a>(&'a self, name: &str) -> Result<Vec<&'a str>, PublishError> {
        let mut values = self.messages.iter().map(|message| {
            let headers = message.headers.iter();
            let named = headers.filter(|(other, _)| other.eq_ignore_ascii_case(name));
            named.map(|(_, value)| value).collect::<Vec<_>>()
        });
        let first = values.next().unwrap_or_default();
        if values.all(|other| other == first) {
            return Ok(first);
        }
        Err(PublishError::new(
            PublishErrorKind::Header,
            format!(
                "header `{name}` cannot be forwarded, because it differs between the messages of this batch: publish with \
                 `cx.for_message(..)`, or set the header"
            ),
        ))
    }
}
