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
    message::{envelope::Envelope, headers, row::DERIVED_ID},
    store::{BusTx, OutboxRecord, Store},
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
        if let Ok(tx) = tx {
            self.ids = self.ids.map(|ids| ids.within(tx));
        }
        self
    }

    /// Returns the provenance of the events that outbox itself writes in the handler's transaction.
    pub(crate) fn in_inbox_transaction(mut self) -> Self {
        self.ids = self.ids.map(IdSource::in_inbox_transaction);
        self
    }

    /// Returns the provenance of the events that become statements.
    pub(crate) fn for_statements(self) -> Self {
        if self.ids.as_ref().is_some_and(IdSource::offers_row) {
            self.in_inbox_transaction()
        } else {
            self
        }
    }

    /// Returns the derived id of the next event, or `None` if the event needs a new id.
    pub(super) fn next_id(&self, service: &str, event_type: &str) -> Option<Uuid> {
        let observers = self.observers.as_ref()?;
        self.ids
            .as_ref()?
            .next(service, &self.messages, event_type, &observers.ordinals)
    }

    /// Returns a copy for [`derive_ids`](Self::derive_ids), if only the database can tell whether ids are derived.
    pub(super) fn in_doubt(&self) -> Option<Box<Self>> {
        self.ids.as_ref()?.doubt().map(|_| Box::new(self.clone()))
    }

    /// Replaces the new ids of `records` by derived ones, if `tx` turns out to have the inbox row.
    pub(super) async fn derive_ids<S: Store>(
        self,
        store: &S,
        service: &str,
        tx: &BusTx<'_, S>,
        records: &mut [OutboxRecord],
    ) -> Result<(), StoreError> {
        let Some((inbox, message)) = self.ids.as_ref().and_then(IdSource::doubt) else {
            return Ok(());
        };
        if records.iter().all(|record| record.has_given_id)
            || !tx
                .watch(store.has_inbox_row(tx.writer.clone(), inbox, message))
                .await?
        {
            return Ok(());
        }
        let provenance = self.in_inbox_transaction();
        for record in records {
            if let Some(id) = provenance.next_id(service, &record.event_type) {
                record.id = id;
                headers::push_line(&mut record.headers, &format!("ce-{DERIVED_ID}"), "true");
            }
        }
        Ok(())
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
