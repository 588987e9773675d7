//! Sends a request, and returns its reply to the caller.

use std::{fmt, marker::PhantomData, sync::Weak, time::Duration};

use outbox_core::{
    Dead, DeadMessage, IntegrationEvent, PublishOptions, PublishTx, Request, current_tenant,
    error::PublishError, internal::RequestFailure, store::UnitOfWork, tenant, wire::decode_payload,
};
use tokio::time::timeout;
use uuid::Uuid;

use super::{error::ReplyError, wait};
use crate::{
    Bus, SeaOrm,
    outbox::requests::own_request_id,
    state::reply_waiters::{RequestState, StoredReply},
};

#[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
impl Bus {
    /// Publishes `request` in the transaction `tx`, and returns a handle for its reply. This takes two INSERTs.
    ///
    /// Commit `tx` before you wait. A runtime of this service must have the consumer `replies![TheRequest]`, which
    /// stores the reply. That runtime can be in another process.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish). Roll `tx` back after an error of the database, because a part may be written.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, drop the transaction as well.
    pub async fn request<'a, Q: Request>(
        &'a self,
        tx: impl PublishTx<'a, SeaOrm>,
        request: &Q,
    ) -> Result<PendingReply<Q>, PublishError> {
        self.request_with(tx, request, PublishOptions::new()).await
    }

    /// Works like [`request`](Self::request), with options: an id, headers, a delay, a correlation id.
    ///
    /// A request with the id, the subject and the payload of an earlier one is not sent again. It shares the earlier
    /// one's outcome, also if that is a failure. A request that is cancelled or replaced by its name gets no reply.
    ///
    /// # Errors
    ///
    /// As [`request`](Self::request). [`ReusedId`](outbox_core::error::PublishErrorKind::ReusedId) if an earlier request
    /// has the same id, and another tenant, subject or payload.
    pub async fn request_with<'a, Q: Request>(
        &'a self,
        tx: impl PublishTx<'a, SeaOrm>,
        request: &Q,
        options: PublishOptions,
    ) -> Result<PendingReply<Q>, PublishError> {
        const {
            assert!(
                Q::REPLY_TYPE.is_some(),
                "a request must set `IntegrationEvent::REPLY_TYPE`"
            );
        }
        let bus_tx = tx
            .into_bus_tx()
            .map_err(|error| PublishError::store(Q::TYPE, error))?;
        let unit = bus_tx.unit;
        let id = self
            .publish_with(bus_tx, request, options.asked_by(self.service()))
            .await?;
        Ok(PendingReply {
            transaction: unit.map(UnitOfWork::while_open).unwrap_or_default(),
            // The options or the subject can have given the request another tenant than the caller's.
            tenant: None,
            ..self.reply(id)
        })
    }

    /// Returns the handle for the reply to the request with this [id](PendingReply::id). This works in each process of
    /// the service that has sent the request, also after a restart.
    pub fn reply<Q: Request>(&self, id: Uuid) -> PendingReply<Q> {
        PendingReply {
            store: self.store().clone(),
            id,
            transaction: Weak::new(),
            tenant: current_tenant().as_deref().map(tenant::id),
            request: PhantomData,
        }
    }
}

/// The reply to a request of the type `Q`, which may not have arrived yet. Created with [`Bus::request`] or
/// [`Bus::reply`].
///
/// The first outcome of a request is stored for the runtime's `inbox_retention`, by default seven days. It can be read
/// any number of times. Dropping this value does not cancel the request.
#[must_use = "wait for the reply, or keep the id; to send an event without a reply, use `publish`"]
pub struct PendingReply<Q> {
    store: SeaOrm,
    id: Uuid,
    /// This can be upgraded while the request's transaction is known to be open.
    transaction: Weak<()>,
    /// The hash of the caller's tenant.
    tenant: Option<Uuid>,
    request: PhantomData<fn() -> Q>,
}

impl<Q: Request> PendingReply<Q> {
    /// Returns the id of the request's message, for [`Bus::reply`].
    #[must_use]
    pub const fn id(&self) -> Uuid {
        self.id
    }

    /// Waits for the reply, for at most `limit`. The caller holds no connection meanwhile. The wait continues during an
    /// outage of the database.
    ///
    /// # Errors
    ///
    /// - [`TimedOut`](ReplyError::TimedOut): no reply has arrived within `limit`.
    /// - [`DeadLetter`](ReplyError::DeadLetter): the request has become a dead letter.
    /// - [`Failed`](ReplyError::Failed): a handler has failed the request, or a saga has ended without the reply.
    /// - [`Unknown`](ReplyError::Unknown), at once: the request's transaction has not committed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the reply stays stored.
    pub async fn wait(&self, limit: Duration) -> Result<Q::Reply, ReplyError> {
        self.check_committed()?;
        let timed_out = || ReplyError::TimedOut {
            id: self.id,
            event_type: Q::TYPE,
        };
        let waiting = timeout(limit, wait::outcome(&self.store, self.row_id()));
        let reply = match &*waiting.await.map_err(|_| timed_out())? {
            // The caller reads the row itself, to get the database's error.
            RequestState::Unreadable => self.get().await?,
            state => self.decode(state)?,
        };
        reply.ok_or_else(timed_out)
    }

    /// Returns the reply if it has arrived, with one query. Returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// As [`wait`](Self::wait), except for the time-out. An outage of the database is an error here.
    pub async fn get(&self) -> Result<Option<Q::Reply>, ReplyError> {
        self.check_committed()?;
        let row_id = self.row_id();
        let mut states = wait::read(&self.store, &[row_id]).await?;
        self.decode(&states.remove(&row_id).unwrap_or(RequestState::Unknown))
    }

    fn row_id(&self) -> Uuid {
        own_request_id(&self.store, self.id)
    }

    /// Fails without a query if the transaction is still open. That transaction can hold the pool's only connection.
    fn check_committed(&self) -> Result<(), ReplyError> {
        match self.transaction.strong_count() {
            0 => Ok(()),
            _ => Err(ReplyError::Unknown(self.id)),
        }
    }

    fn decode(&self, state: &RequestState) -> Result<Option<Q::Reply>, ReplyError> {
        match state {
            RequestState::Waiting | RequestState::Unreadable => Ok(None),
            RequestState::Unknown => Err(ReplyError::Unknown(self.id)),
            RequestState::Replied(outcome) | RequestState::Failed(outcome)
                if tenant::differ(outcome.tenant, self.tenant) =>
            {
                Err(ReplyError::Unknown(self.id))
            }
            RequestState::Replied(reply) => self.decode_as(reply).map(Some),
            RequestState::Failed(announcement) => {
                let dead: Dead<Q> = self.decode_as(announcement)?;
                let failure = Box::new(DeadMessage::clone(&dead));
                if RequestFailure::has_reason(&failure.reason) {
                    return Err(ReplyError::Failed(failure));
                }
                Err(ReplyError::DeadLetter(failure))
            }
        }
    }

    fn decode_as<E: IntegrationEvent>(&self, stored: &StoredReply) -> Result<E, ReplyError> {
        if stored.format.event_type != E::TYPE {
            return Err(ReplyError::OtherType {
                id: self.id,
                found: stored.format.event_type.clone(),
            });
        }
        Ok(decode_payload(stored.format.version, &stored.payload)?)
    }
}

impl<Q> fmt::Debug for PendingReply<Q> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PendingReply").field(&self.id).finish()
    }
}
