//! The steps of one inbox transaction: begin, call the handler, commit.

use std::sync::Arc;

use tower::Service;

use crate::{
    bus::Bus,
    error::{BoxError, StoreError, StoreErrorKind},
    handler::{Message, Publisher, TransactionSlot},
    middleware::{
        Delivery, DeliveryError, IDLE_MARGIN, Phase, Progress, ROLLBACK_WAIT, TransactionEnded,
        TransactionService, TransactionalDelivery,
    },
    store::{CallFailure, InboxStore, InboxWriter, Recorded, TxGuard},
};

const OTHER_RESPONSE: &str = "a layer inside the inbox returned the response to another delivery";
const STILL_BORROWED: &str = "the transaction is still in use after the handler has returned: do not move a `Context` \
    to another task after `begin`, and give that task a clone";

/// One call of the inbox.
#[derive(Clone)]
pub(super) struct Session<S: InboxStore> {
    bus: Arc<Bus<S>>,
    publisher: Publisher,
    writer: Arc<InboxWriter>,
    pub(super) progress: Arc<Progress>,
}

impl<S: InboxStore> Session<S> {
    pub(super) fn new(bus: &Arc<Bus<S>>, delivery: &Delivery) -> Self {
        let idle_limit = delivery
            .progress
            .timer
            .timeout()
            .saturating_add(IDLE_MARGIN);
        let writer = InboxWriter::new(Arc::clone(&delivery.consumer));
        Self {
            bus: Arc::clone(bus),
            publisher: Publisher::new(Arc::clone(bus)),
            writer: Arc::new(writer.with_idle_limit(idle_limit)),
            progress: Arc::clone(&delivery.progress),
        }
    }

    pub(super) fn store(&self) -> &S {
        self.bus.store()
    }

    pub(super) fn writer(&self) -> &InboxWriter {
        &self.writer
    }

    /// Runs `begin` on a connection of the consumer's share.
    pub(super) async fn begin(
        &self,
        begin: impl Future<Output = Result<(S::Tx, Vec<Recorded>), StoreError>>,
    ) -> Result<(TxGuard<S>, Vec<Recorded>), StoreError> {
        let permit = self.progress.connection().await;
        let (tx, recorded) = begin.await?;
        Ok((TxGuard::of(self.store(), tx, permit), recorded))
    }

    /// Calls `inner`, which is ready, in `tx`. Rolls back if the call fails.
    pub(super) async fn call_in(
        &self,
        inner: &mut TransactionService,
        delivery: Delivery,
        tx: TxGuard<S>,
    ) -> Result<TxGuard<S>, BoxError> {
        // The transaction is idle while the inner layers wait. They must give up before the server does.
        let timer = &self.progress.timer;
        timer.start_within(timer.timeout().max(IDLE_MARGIN));
        let tx = self
            .call(inner, delivery, TransactionSlot::open(tx))
            .await?;
        Ok(tx.ok_or(STILL_BORROWED)?)
    }

    /// Calls `inner`, which is ready. Returns the transaction if one is open. Rolls back if the call fails.
    pub(super) async fn call(
        &self,
        inner: &mut TransactionService,
        delivery: Delivery,
        slot: Arc<TransactionSlot>,
    ) -> Result<Option<TxGuard<S>>, BoxError> {
        // A retry layer can call again.
        self.progress.until_rolled_back(ROLLBACK_WAIT).await;
        if !self.progress.state().ended.is_empty() {
            return Err(TransactionEnded.into());
        }
        self.progress.state().called = Arc::clone(&delivery.messages);
        let mut guard = AbortGuard {
            session: self,
            slot: Some(Arc::clone(&slot)),
            failure: CallFailure::Cancelled,
        };
        #[cfg(feature = "failpoints")]
        let called = delivery.of(Arc::clone(&delivery.messages));
        let request = TransactionalDelivery::new(delivery, self.publisher.clone(), slot);
        let result = inner.call(request).await.and_then(|handled| {
            #[cfg(feature = "failpoints")]
            self.inject_faults(&called)?;
            let is_ours = |slot: &mut _| Arc::ptr_eq(&handled.0.transaction, slot);
            Ok(guard.slot.take_if(is_ours).ok_or(OTHER_RESPONSE)?)
        });
        let error = match result {
            Ok(slot) => return Ok(Arc::into_inner(slot).ok_or(STILL_BORROWED)?.into_guard()),
            Err(error) => error,
        };
        // Otherwise a layer has cancelled the handler.
        if self.progress.state().phase == Phase::Returned {
            guard.failure = match self.store().classify(error.as_ref()) {
                None | Some(StoreErrorKind::TransactionLost) => CallFailure::Other,
                Some(_) => CallFailure::Database,
            };
            drop(guard);
            self.progress.until_rolled_back(ROLLBACK_WAIT).await;
        }
        Err(error)
    }

    /// The handler has had its effects outside the database, and nothing is committed. A test can end the process or the attempt here.
    #[cfg(feature = "failpoints")]
    fn inject_faults(&self, delivery: &Delivery) -> Result<(), DeliveryError> {
        let (consumer, subject) = (&delivery.consumer, &delivery.first().envelope.subject);
        crate::failpoint::Failpoint::after(|| {
            format!("consumer `{consumer}` handles `{subject}`: RETURN")
        })
        .passed();
        if let Some(loses_success) = &self.bus.hooks().loses_success
            && loses_success(consumer, &delivery.keys())
        {
            let reason = "a test lets the handler run twice";
            return Err(
                StoreError::new(StoreErrorKind::Busy, "commit a transaction", reason).into(),
            );
        }
        Ok(())
    }

    /// Converts the error of a checkpoint or a commit that follows a successful call.
    pub(super) fn failed(&self, error: StoreError) -> DeliveryError {
        if self.store().is_autocommit(&error) {
            let state = &mut *self.progress.state();
            state.ended.extend_from_slice(&state.called);
        }
        error.into()
    }

    /// Lets the consumer fetch the next message.
    pub(super) fn fetch_next(&self) {
        self.progress.state().fetch_permit = None;
    }

    pub(super) async fn commit(&self, tx: TxGuard<S>) -> Result<(), DeliveryError> {
        let _paused = self.progress.timer.pause();
        let committed = tx.end(|tx| self.store().commit_recorded(tx, &self.writer));
        committed.await.map_err(|error| self.failed(error))?;
        if self.publisher.was_used() {
            self.bus.notify_relay();
        }
        Ok(())
    }
}

/// Rolls back when a call fails or is cancelled, and notes whether the handler had ended its transaction.
struct AbortGuard<'a, S: InboxStore> {
    session: &'a Session<S>,
    slot: Option<Arc<TransactionSlot>>,
    failure: CallFailure,
}

impl<S: InboxStore> Drop for AbortGuard<'_, S> {
    fn drop(&mut self) {
        let slot = self.slot.take().and_then(Arc::into_inner);
        let Some(tx) = slot.and_then(TransactionSlot::into_guard::<S>) else {
            return;
        };
        let (session, failure) = (self.session.clone(), self.failure);
        let messages = Arc::clone(&session.progress.state().called);
        self.session.progress.spawn_rollback(async move {
            match tx
                .end(|tx| session.store().abort(tx, &session.writer, failure))
                .await
            {
                Ok(aborted) => {
                    let mut state = session.progress.state();
                    state.waited_for_lock = aborted.waited_for_lock;
                    if aborted.had_ended {
                        state.ended.extend_from_slice(&messages);
                    }
                }
                Err(error) => log_failed_rollback(&error),
            }
        });
    }
}

/// The delivery to record after an id was found to be reused. Only the replay of a `reused-id` letter gets a second key.
pub(super) fn with_second_key(delivery: &Delivery) -> Result<Delivery, DeliveryError> {
    let message = delivery.first();
    if !message.may_reuse_id {
        return Err(DeliveryError::reused_id(&message.envelope));
    }
    Ok(delivery.of(Arc::new([Message {
        key: message.key.apart(),
        ..message.clone()
    }])))
}

pub(super) async fn roll_back<S: InboxStore>(tx: TxGuard<S>) {
    if let Err(error) = tx.rollback().await {
        log_failed_rollback(&error);
    }
}

fn log_failed_rollback(error: &StoreError) {
    tracing::debug!(%error, "a handler's transaction could not be rolled back; the database rolls it back when the connection closes");
}
