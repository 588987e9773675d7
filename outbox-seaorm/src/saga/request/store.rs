//! Defines the handlers of `replies![..]`, which store the first outcome of each request of their service.
//!
//! They need no inbox and no transaction, because their one statement changes only a row without an outcome. They do not
//! decode the payload, so a build can store a reply that only a newer build can read.

use std::marker::PhantomData;

use outbox_core::{
    __private::{Handler, HandlerFuture},
    Consumer, Dead, HandlerCall, HandlerError, IntegrationEvent, Request,
    internal::ReturnAddress,
};

use crate::{
    SeaOrm,
    db::{Upsert, dialect::sql},
    outbox::requests::own_request_id,
    saga::row::{FAILED, REPLIED, REQUESTED},
    state::{reply_waiters::ReplyFormat, subscriptions::STORED_REPLIES},
};

const STORE: &str = "store a reply";
/// The name of the handler that stores the failures of a request.
pub(crate) const STORES_FAILURES: &str = "outbox::store_failure";

/// Adds the handlers that store the outcomes of the request `Q`.
pub fn store_outcomes_of<Q: Request>(consumer: Consumer) -> Consumer {
    consumer
        .handler::<StoreReply<Q>>()
        .handler::<StoreFailure<Q>>()
}

/// The handler that stores the replies to the request `Q`.
struct StoreReply<Q>(PhantomData<fn() -> Q>);

/// The handler that stores the failures of the request `Q`.
struct StoreFailure<Q>(PhantomData<fn() -> Q>);

impl<Q: Request> Handler for StoreReply<Q> {
    type Event = Q::Reply;

    const NAME: &'static str = "outbox::store_reply";
    const CONSUMER: &'static str = outbox_core::internal::REPLY_CONSUMER;
    const TAKES_TRANSACTION: bool = false;
    const STORES_REPLIES: bool = true;

    fn handle<'a>(&'a self, call: HandlerCall<'a>) -> HandlerFuture<'a> {
        Box::pin(store_outcome(call, <Q as IntegrationEvent>::TYPE, REPLIED))
    }
}

impl<Q: Request> Handler for StoreFailure<Q> {
    type Event = Dead<Q>;

    const NAME: &'static str = STORES_FAILURES;
    const CONSUMER: &'static str = outbox_core::internal::REPLY_CONSUMER;
    const TAKES_TRANSACTION: bool = false;
    const STORES_REPLIES: bool = true;

    fn handle<'a>(&'a self, call: HandlerCall<'a>) -> HandlerFuture<'a> {
        Box::pin(store_outcome(call, <Q as IntegrationEvent>::TYPE, FAILED))
    }
}

/// Stores the call's message with `status`, if it is the first outcome of a request of this service.
async fn store_outcome(
    call: HandlerCall<'_>,
    request_type: &str,
    status: &'static str,
) -> Result<(), HandlerError> {
    let message = call.envelope();
    let Some(store) = call.context().store::<SeaOrm>()? else {
        return Ok(());
    };
    let is_own = |address: &ReturnAddress| store.service.name() == Some(&address.asker);
    let address = ReturnAddress::of_outcome(message).filter(is_own);
    let Some(request) = address.and_then(|address| address.request_id()) else {
        return Ok(());
    };
    let format = ReplyFormat {
        event_type: message.event_type.clone(),
        version: message.version,
    };
    let journal = serde_json::to_vec(&format)?;
    let id = own_request_id(store, request);
    let table = &store.tables().saga;
    let now = store.now();
    let tenant = message.tenant().map(outbox_core::tenant::id);
    let update = sql!(
        "UPDATE {table} SET state = ${message.payload}, journal = ${journal}, status = '{status}', status_at = {now}, \
         due_at = NULL WHERE id = ${id} AND status = '{REQUESTED}'"
    );
    // The row is missing if an operator has deleted it, or if another program has asked in this service's name.
    let insert = sql!(
        "INSERT INTO {table} (state, journal, id, name, request_tenant, service, status, started_at, status_at) \
         VALUES (${message.payload}, ${journal}, ${id}, ${request_type}, ${tenant}, {store.service.literal()}, '{status}', {now}, {now})"
    );
    let upsert = Upsert {
        update: store.statement(update),
        insert: store.statement(insert),
        key: "id",
    };
    store.upsert(STORE, &upsert).await?;
    // A copy notifies too, because the process that has stored the outcome can have crashed before this step.
    store.notify_queues(&[STORED_REPLIES]);
    Ok(())
}

impl<Q> Default for StoreReply<Q> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<Q> Default for StoreFailure<Q> {
    fn default() -> Self {
        Self(PhantomData)
    }
}
