//! Lets a handler publish and cancel events through its [`Context`].

use futures_util::{FutureExt, future::BoxFuture};
use uuid::Uuid;

use super::{Context, EventSink, HandlerError};
use crate::{
    bus::{EventEncoder, Provenance, PublishOptions, Publishing},
    error::{PublishError, StoreError},
    message::{
        event::IntegrationEvent,
        taken_request::{RequestFailure, TakenRequest},
    },
    store::{Cancellation, OutboxRecord, PublishTx, SqlStatement, Store, TimerRef},
};

impl Context {
    /// Publishes an event in the handler's transaction `tx`: one INSERT, which commits with the handler's effect.
    ///
    /// The event gets the tenant, the correlation id, the trace context and the [forwarded
    /// headers](struct.BusBuilder.html#method.forward_header) of the handled message. This also works in a task that
    /// the handler has spawned, where [`Bus::publish`](struct.Bus.html#method.publish) does not know the handled
    /// message.
    ///
    /// # Errors
    ///
    /// As [`Bus::publish`](struct.Bus.html#method.publish).
    pub fn publish<'a, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        event: &E,
    ) -> Publishing<'a> {
        self.publish_with(tx, event, PublishOptions::new())
    }

    /// Publishes an event with options.
    ///
    /// # Errors
    ///
    /// As [`Bus::publish`](struct.Bus.html#method.publish).
    pub fn publish_with<'a, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        event: &E,
        options: PublishOptions,
    ) -> Publishing<'a> {
        self.write(tx, |encoder, provenance| {
            encoder.record(event, options, provenance)
        })
    }

    /// Publishes several events of one type, in the given order. Returns the ids of the messages.
    ///
    /// # Errors
    ///
    /// As [`Bus::publish_all`](struct.Bus.html#method.publish_all).
    pub fn publish_all<'a, 'e, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        events: impl IntoIterator<Item = &'e E>,
    ) -> Publishing<'a, Vec<Uuid>> {
        self.publish_all_with(tx, events, PublishOptions::new())
    }

    /// Publishes several events of one type, each with the same options.
    ///
    /// # Errors
    ///
    /// As [`Bus::publish_all_with`](struct.Bus.html#method.publish_all_with).
    #[expect(clippy::needless_pass_by_value, reason = "as `publish_with`")]
    pub fn publish_all_with<'a, 'e, S: Store, E: IntegrationEvent>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        events: impl IntoIterator<Item = &'e E>,
        options: PublishOptions,
    ) -> Publishing<'a, Vec<Uuid>> {
        let tx = tx.into_bus_tx();
        let provenance = self.provenance().within(&tx);
        let sink = self.sink();
        let records = sink.encoder().records(events, &options, &provenance);
        match sink.bus::<S>() {
            Ok(Some(bus)) => bus.write_all(tx, records, provenance),
            Ok(None) => Publishing::new(async move {
                let records = records?;
                let ids = records.iter().map(|record| record.id).collect();
                records.into_iter().for_each(|record| sink.keep(record));
                Ok(ids)
            }),
            Err(error) => Publishing::new(async { Err(PublishError::store(E::TYPE, error)) }),
        }
    }

    /// Returns the statements that publish `event`, for a handler that takes [`InboxRow`](crate::InboxRow). Run them in
    /// the handler's transaction. The event inherits from the handled message, as with [`publish`](Self::publish).
    ///
    /// With [`Context::test`], the list is empty, and [`published`](Self::published) returns the event.
    ///
    /// # Errors
    ///
    /// As [`Bus::statements`](struct.Bus.html#method.statements).
    pub fn statements<E: IntegrationEvent>(
        &self,
        event: &E,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        self.statements_with(event, PublishOptions::new())
    }

    /// Works like [`statements`](Self::statements), with options.
    ///
    /// # Errors
    ///
    /// As [`Bus::statements_with`](struct.Bus.html#method.statements_with).
    pub fn statements_with<E: IntegrationEvent>(
        &self,
        event: &E,
        options: PublishOptions,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        let sink = self.sink();
        let record = sink
            .encoder()
            .record(event, options, &self.provenance().for_statements())?;
        match sink {
            EventSink::Bus { bus, .. } => bus.statements_of(&record),
            EventSink::Test(_) => {
                sink.keep(record);
                Ok(Vec::new())
            }
        }
    }

    /// Tells the asker of `request` that it has failed, in the handler's transaction `tx`.
    #[doc(hidden)]
    pub fn fail_request<'a, S: Store>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        request: &TakenRequest,
        failure: RequestFailure,
    ) -> Publishing<'a> {
        self.write(tx, |encoder, provenance| {
            encoder.failure(request, failure, provenance)
        })
    }

    /// Writes the event that `encode` returns in the handler's transaction `tx`.
    fn write<'a, S: Store>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        encode: impl FnOnce(&EventEncoder, &Provenance) -> Result<OutboxRecord, PublishError>,
    ) -> Publishing<'a> {
        let tx = tx.into_bus_tx();
        let provenance = self.provenance().within(&tx);
        let sink = self.sink();
        let record = encode(sink.encoder(), &provenance);
        match sink.bus::<S>() {
            Ok(Some(bus)) => bus.write(tx, record, &provenance),
            Ok(None) => Publishing::new(async move {
                let record = record?;
                let id = record.id;
                sink.keep(record);
                Ok(id)
            }),
            Err(error) => {
                Publishing::new(async { Err(PublishError::store(&record?.event_type, error)) })
            }
        }
    }

    /// Publishes an event in the handler's transaction, and begins that transaction if the handler has not.
    ///
    /// An event that is not valid rejects the message. A retry would repeat the handler's work, while a caller waits.
    pub(super) fn publish_in_own_transaction<'a, E: IntegrationEvent>(
        &'a self,
        event: &E,
        options: PublishOptions,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        let sink = self.sink();
        let provenance = self.provenance().in_inbox_transaction();
        let record = sink.encoder().record(event, options, &provenance);
        Box::pin(async move {
            let record = record.map_err(HandlerError::reject)?;
            match sink {
                EventSink::Bus { bus, .. } => {
                    bus.write_in_own_transaction(self.cell()?, record, provenance)
                        .await?
                }
                EventSink::Test(_) => sink.keep(record),
            }
            Ok(())
        })
    }

    /// Cancels a delayed event or a job of this service in the handler's transaction `tx`, as
    /// [`Bus::cancel`](struct.Bus.html#method.cancel) does.
    ///
    /// With [`Context::test`], this removes the event from [`published`](Self::published), and always returns
    /// `Cancellation::Cancelled`.
    ///
    /// # Errors
    ///
    /// As [`Bus::cancel`](struct.Bus.html#method.cancel).
    pub fn cancel<'a, S: Store>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        timer: impl Into<TimerRef>,
    ) -> BoxFuture<'a, Result<Cancellation, StoreError>> {
        let timer = timer.into();
        match self.sink().bus::<S>() {
            Ok(Some(bus)) => bus.cancel_for(tx, timer, self.provenance().tenant()),
            Ok(None) => async move {
                self.sink().forget(&timer);
                Ok(Cancellation::Cancelled)
            }
            .boxed(),
            Err(error) => async { Err(error) }.boxed(),
        }
    }
}
